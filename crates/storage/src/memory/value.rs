//! Memory reservations for a single value, which stay attached to the value until it is dropped.
//! `response.rs` handles responses with several entries.

use bytes::Bytes;
use kvstore_types::{Entry, Key, Patch, Value, limits::INLINE_VALUE_BYTES_MAX};

use crate::{
    error::EngineError,
    memory::{
        budget::{Budget, Reservation},
        response::{reservation_max, shrink_for_sending},
    },
};

/// The memory reservation for a single value, made before the value is read. Values up to 4 KiB
/// have no reservation, because tracking them would cost more than it saves.
pub struct ValueReservation(Option<Reservation>);

impl ValueReservation {
    /// Reserves memory for a value. The access document, which stores the tokens, is exempt, so
    /// that slow clients that exhaust the budget cannot prevent a node from checking tokens.
    pub fn reserve(budget: &Budget, key: &Key, value_len: u64) -> Result<Self, EngineError> {
        if value_len <= INLINE_VALUE_BYTES_MAX as u64 || key.is_of_access_document() {
            return Ok(Self(None));
        }

        // The value is in memory twice while it is copied out of the storage engine.
        let needed = (value_len * 2).min(reservation_max(budget));
        let reservation = budget.reserve(needed).ok_or(EngineError::OutOfMemory)?;
        Ok(Self(Some(reservation)))
    }

    /// Attaches the reservation to `value`, so that it is released once the value has been sent.
    pub fn attach(self, value: Bytes) -> Bytes {
        let Some(mut reservation) = self.0 else { return value };
        shrink_for_sending(&mut reservation, value.len() as u64);
        reservation.attach(value)
    }
}

/// Reserves memory for an entry that has already been read. This serves backends that cannot report
/// the size of a value in advance.
pub fn reserve_for_entry(budget: &Budget, mut entry: Entry) -> Result<Entry, EngineError> {
    if let Some(value) = entry.value.take() {
        let reservation = ValueReservation::reserve(budget, &entry.key, value.len() as u64)?;
        entry.value = Some(reservation.attach(value));
    }
    Ok(entry)
}

/// Reserves the memory needed to apply `patch` to `value`. The reservation is released when the
/// returned value is dropped.
pub fn reserve_for_patch(
    budget: &Budget,
    patch: &Patch,
    value: Value,
) -> Result<Value, EngineError> {
    let bytes = patch.memory_bytes(value.len() as u64);
    if bytes == 0 {
        return Ok(value);
    }

    let reservation = budget.reserve(bytes).ok_or(EngineError::OutOfMemory)?;
    Ok(value.keeping(reservation))
}
