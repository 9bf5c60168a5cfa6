//! Tracks expiry for one page of a key range, for `page_builder.rs`. All rows of a page are checked
//! against one time. The keys that have only just expired are left out of the page, but they are
//! remembered, because the reader must confirm that no writer has changed them.

use kvstore_storage::{Budget, ResponseReservation, StoreError};
use kvstore_types::{Header, Key};
use tokio_postgres::Row;

use crate::database::{
    expiry::confirmation::JustExpired,
    rows::{self, ENTRY_CLOCK},
    store_clock::{ClockReading, PostgresStoreClock},
};

pub(super) struct PageExpiry {
    now: Option<ClockReading>,
    just_expired: JustExpired,
    /// For each key in `just_expired`, the last key examined before it.
    preceding_keys: Vec<Option<Key>>,
    /// The memory for the keys in `just_expired`.
    reservation: ResponseReservation,
}

/// The place of a recently expired key among the rows of a page.
pub(super) struct ExpiredKey<'a> {
    pub(super) key: &'a Key,
    /// The last key examined before it, unless it was the first.
    pub(super) preceding_key: Option<&'a Key>,
}

impl PageExpiry {
    pub(super) fn new(budget: &Budget) -> Self {
        Self {
            now: None,
            just_expired: JustExpired::default(),
            preceding_keys: Vec::new(),
            reservation: ResponseReservation::new(budget),
        }
    }

    pub(super) const fn set_now(&mut self, now: ClockReading) {
        self.now = Some(now);
    }

    /// Returns the single time against which all rows of the page are checked for expiry. The first
    /// query that returns a row with an expiry time determines this time, which is the latest clock
    /// reading in that result.
    pub(super) fn now(
        &mut self,
        rows: &[Row],
        clock: &PostgresStoreClock,
    ) -> Result<ClockReading, StoreError> {
        if let Some(now) = self.now {
            return Ok(now);
        }

        // The statement reads the clock only for rows that can expire, and returns 0 for the
        // others.
        let mut latest_micros = 0;
        for row in rows {
            latest_micros = latest_micros.max(rows::column(row, ENTRY_CLOCK)?);
        }

        if latest_micros == 0 {
            // No row can expire, so any time will do, and a later query can still set the time.
            return Ok(clock.at(0));
        }
        Ok(*self.now.insert(clock.at(latest_micros)))
    }

    /// Reserves memory for a key before `add`. Returns `false` if there is not enough.
    pub(super) fn reserve(&mut self, key: &Key) -> bool {
        self.reservation.reserve(key, 0).is_ok()
    }

    pub(super) fn add(&mut self, key: Key, header: &Header, preceding_key: Option<Key>) {
        self.just_expired.add(key, header);
        self.preceding_keys.push(preceding_key);
    }

    pub(super) const fn just_expired(&self) -> &JustExpired {
        &self.just_expired
    }

    /// Returns the key at `index` of `just_expired`.
    pub(super) fn get(&self, index: usize) -> Option<ExpiredKey<'_>> {
        let key = self.just_expired.key(index)?;
        let preceding_key = self.preceding_keys.get(index)?.as_ref();
        Some(ExpiredKey { key, preceding_key })
    }
}
