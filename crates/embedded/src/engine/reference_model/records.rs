//! In-memory idempotency records. They are kept for 24 hours on the store clock, and the oldest are
//! evicted if their total size exceeds a limit.

use std::collections::BTreeMap;

use kvstore_storage::limits::{IDEMPOTENCY_BYTES_MAX, IDEMPOTENCY_KEPT_SECONDS_MIN};
use kvstore_types::{IdempotencyKey, IdempotencyRecord, Timestamp};

#[derive(Debug)]
pub(super) struct IdempotencyRecords {
    by_key: BTreeMap<IdempotencyKey, IdempotencyRecord>,
    /// The keys and their sizes, ordered by timestamp. Timestamps are unique because each batch
    /// gets a different one.
    by_age: BTreeMap<Timestamp, (IdempotencyKey, u64)>,
    bytes: u64,
    bytes_max: u64,
}

impl Default for IdempotencyRecords {
    fn default() -> Self {
        Self::limited_to(IDEMPOTENCY_BYTES_MAX)
    }
}

impl IdempotencyRecords {
    pub(super) const fn limited_to(bytes_max: u64) -> Self {
        Self { by_key: BTreeMap::new(), by_age: BTreeMap::new(), bytes: 0, bytes_max }
    }

    pub(super) fn get(&self, key: &IdempotencyKey) -> Option<&IdempotencyRecord> {
        self.by_key.get(key)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Inserts a record, replacing any record with the same key. Evicts the oldest records while
    /// the total size exceeds the limit, but no young ones.
    pub(super) fn insert(&mut self, key: IdempotencyKey, record: IdempotencyRecord) {
        self.remove(&key);

        let now = record.stamp;
        let bytes = (key.as_str().len() + record.encode().len()) as u64;
        self.by_age.insert(record.stamp, (key.clone(), bytes));
        self.by_key.insert(key, record);
        self.bytes += bytes;

        while self.bytes > self.bytes_max {
            let Some(oldest) = self.by_age.first_entry() else { break };
            if now < oldest.key().plus_seconds(IDEMPOTENCY_KEPT_SECONDS_MIN) {
                break;
            }

            let (oldest_key, oldest_bytes) = oldest.remove();
            self.by_key.remove(&oldest_key);
            self.bytes -= oldest_bytes;
        }
    }

    /// Removes the records that have expired at `now`, and returns their number.
    pub(super) fn remove_expired(&mut self, now: Timestamp) -> usize {
        let expired: Vec<_> = self
            .by_key
            .iter()
            .filter(|(_, record)| !record.is_live(now))
            .map(|(key, _)| key.clone())
            .collect();

        for key in &expired {
            self.remove(key);
        }
        expired.len()
    }

    fn remove(&mut self, key: &IdempotencyKey) {
        if let Some(record) = self.by_key.remove(key)
            && let Some((_, bytes)) = self.by_age.remove(&record.stamp)
        {
            self.bytes -= bytes;
        }
    }
}
