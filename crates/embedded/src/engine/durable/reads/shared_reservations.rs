//! Reserves memory for the readers of a cached value. A slow client can keep that value alive after
//! its eviction, so it must be charged to the budget. However, all of its readers share one copy,
//! so a large value is charged only once.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use kvstore_storage::{Budget, EngineError, ValueReservation};
use kvstore_types::{Key, keep_alive};
use parking_lot::Mutex;

/// The readers of a smaller value each reserve its size, which needs no lock.
const SHARED_BYTES_MIN: usize = 512 << 10;
/// Each reader still reserves as much as for a value of this size, to cover its output buffer.
const READER_BYTES: u64 = 64 << 10;

/// The large values that are being read, each of which holds its reservation.
#[derive(Default)]
pub(crate) struct SharedReservations(Mutex<Vec<Weak<Bytes>>>);

impl SharedReservations {
    /// Returns `value` with a reservation that lasts as long as the returned bytes.
    #[inline]
    pub(crate) fn attach(
        &self,
        budget: &Budget,
        key: &Key,
        value: Bytes,
    ) -> Result<Bytes, EngineError> {
        // A reservation from an unlimited budget is never shared, because later readers with a
        // limited budget would then keep the value alive without being charged for it.
        let is_unlimited = budget.limit() == u64::MAX;
        if value.len() < SHARED_BYTES_MIN || is_unlimited {
            return reserve(budget, key, value);
        }

        let shared = self.share(budget, key, &value)?;
        let reservation = ValueReservation::reserve(budget, key, READER_BYTES)?;
        Ok(reservation.attach(keep_alive(value, shared)))
    }

    /// Returns the reservation that all readers of this buffer share. The first reader creates it.
    fn share(&self, budget: &Budget, key: &Key, value: &Bytes) -> Result<Arc<Bytes>, EngineError> {
        let mut all = self.0.lock();
        all.retain(|shared| shared.strong_count() > 0);

        let mut alive = all.iter().filter_map(Weak::upgrade);
        if let Some(shared) = alive.find(|shared| shared.as_ptr_range() == value.as_ptr_range()) {
            return Ok(shared);
        }

        let shared = Arc::new(reserve(budget, key, value.clone())?);
        all.push(Arc::downgrade(&shared));
        Ok(shared)
    }
}

fn reserve(budget: &Budget, key: &Key, value: Bytes) -> Result<Bytes, EngineError> {
    Ok(ValueReservation::reserve(budget, key, value.len() as u64)?.attach(value))
}
