//! Caches the most recent records in memory for as long as watchers are reading them.

use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_storage::{Budget, Reservation};

use super::applied::AppliedRecord;

/// The maximum size of the cache. It is also limited to a quarter of the feed's budget.
const BYTES_MAX: u64 = 16 << 20;
/// How long caching continues after the last read, which covers the gaps between a polling client's
/// requests.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

struct CachedRecord {
    record: Arc<AppliedRecord>,
    /// The approximate memory size of the record.
    bytes: u64,
}

pub(super) struct LatestRecords {
    records: VecDeque<CachedRecord>,
    bytes: u64,
    bytes_max: u64,
    reservation: Reservation,
    /// New records are cached until this time. `None` until the first watcher reads.
    wanted_until: Option<Instant>,
}

impl LatestRecords {
    pub(super) fn new(budget: &Budget) -> Self {
        let bytes_max = BYTES_MAX.min(budget.limit() / 4);
        Self {
            records: VecDeque::new(),
            bytes: 0,
            bytes_max,
            // The records stay while a watcher is idle, so they must not use the memory for requests.
            reservation: budget.separate_share(bytes_max).empty_reservation(),
            wanted_until: None,
        }
    }

    /// Returns the maximum size of one record, which is small enough that the record stays cached
    /// until watchers have read it.
    pub(super) const fn record_bytes_max(&self) -> u64 {
        self.bytes_max / 4
    }

    /// Returns whether a watcher has called `renew` within `KEEP_ALIVE`.
    pub(super) fn has_recent_reader(&self) -> bool {
        self.wanted_until.is_some_and(|until| Instant::now() < until)
    }

    /// Returns whether a watcher that reads now should call `renew`. That is the case after half of
    /// `KEEP_ALIVE`, so that caching does not stop while watchers are reading.
    pub(super) fn needs_renewal(&self) -> bool {
        self.wanted_until.is_none_or(|until| Instant::now() + KEEP_ALIVE / 2 >= until)
    }

    pub(super) fn renew(&mut self) {
        self.wanted_until = Some(Instant::now() + KEEP_ALIVE);
    }

    /// Adds a record and evicts the oldest ones as needed.
    pub(super) fn push(&mut self, record: AppliedRecord) {
        let bytes = record.bytes();
        self.bytes += bytes;
        self.records.push_back(CachedRecord { record: Arc::new(record), bytes });

        loop {
            if self.bytes <= self.bytes_max {
                let is_reserved = self.reservation.resize(self.bytes);
                if is_reserved {
                    return;
                }
            }

            let Some(evicted) = self.records.pop_front() else { return };
            self.bytes -= evicted.bytes;
        }
    }

    pub(super) fn clear(&mut self) {
        self.records = VecDeque::new();
        self.bytes = 0;
        // Shrinking a reservation always succeeds.
        let _ = self.reservation.resize(0);
    }

    pub(super) fn get(&self, number: u64) -> Option<Arc<AppliedRecord>> {
        let index =
            self.records.binary_search_by_key(&number, |cached| cached.record.id.number).ok()?;
        self.records.get(index).map(|cached| Arc::clone(&cached.record))
    }
}
