//! Looks up idempotency records, which remember the outcomes of writes for retries, and evicts them
//! oldest first.
//!
//! Each record has two rows in the same table. One row holds the record under its idempotency key.
//! The other row is in the *queue*, which is ordered by timestamp, and holds the size of both rows.
//! Queue rows sort after all record rows, so a scan of the queue needs no upper bound.

use std::{
    ops::ControlFlow,
    sync::atomic::{AtomicI64, Ordering},
};

use kvstore_storage::{
    EngineError,
    limits::{IDEMPOTENCY_BYTES_MAX, IDEMPOTENCY_KEPT_SECONDS_MIN, RECLAIM_ITEMS_MAX},
};
use kvstore_types::{
    IdempotencyKey, IdempotencyRecord, Timestamp, limits::IDEMPOTENCY_KEPT_SECONDS,
};

use super::write_back::DirtyData;
use crate::{
    log::commit_record::{CommitRecord, IdempotencyChange},
    tables::{
        ReadMode, ScanRange, StorageEngine, Table,
        layout::{idempotency_record_key, parse_queue_key, queue_key},
    },
};

/// Returns the idempotency record for `key`. Does not trigger a write-back, because the
/// committer must not block on a full disk.
pub(super) fn find_record(
    dirty: &DirtyData,
    storage: &impl StorageEngine,
    key: &IdempotencyKey,
) -> Result<Option<IdempotencyRecord>, EngineError> {
    match dirty.lock().idempotency_change(key) {
        Some(IdempotencyChange::Inserted { record, .. }) => return Ok(Some(record.clone())),
        Some(IdempotencyChange::Evicted { .. }) => return Ok(None),
        None => {}
    }

    let snapshot = None;
    let stored = storage.get(
        Table::Idempotency,
        &idempotency_record_key(key.as_str()),
        snapshot,
        ReadMode::Cached,
    )?;
    Ok(stored.as_deref().map(IdempotencyRecord::decode).transpose()?)
}

/// Selects the idempotency records to evict, and remembers how far eviction has come.
#[derive(Default)]
pub(super) struct IdempotencyEviction {
    /// The timestamp up to which records have been deleted since the database was opened. Records
    /// are deleted in timestamp order, so the next search for expired records can start here.
    deleted_until: AtomicI64,
}

impl IdempotencyEviction {
    /// Notes the evictions of a log record that was applied after a write at `stamp_before`.
    pub(super) fn note_applied(&self, record: &CommitRecord, stamp_before: Timestamp) {
        if record.position.stamp < stamp_before {
            // The clock moved back, so new idempotency records may sort before the ones that were
            // already deleted. The next search for expired records must start from the beginning to
            // find them.
            self.deleted_until.store(0, Ordering::Relaxed);
        } else if let Some(IdempotencyChange::Evicted { stamp, .. }) =
            record.idempotency_changes.last()
        {
            self.deleted_until.store(stamp.as_micros(), Ordering::Relaxed);
        }
    }

    #[cfg(test)]
    pub(super) fn deleted_until(&self) -> i64 {
        self.deleted_until.load(Ordering::Relaxed)
    }

    /// Returns deletions for the records that have expired, and for the oldest records that must go
    /// to keep their `total_bytes` within `IDEMPOTENCY_BYTES_MAX`, unless they are younger than
    /// `IDEMPOTENCY_KEPT_SECONDS_MIN`. Also returns the number of bytes that the deletions free.
    pub(super) fn select(
        &self,
        storage: &impl StorageEngine,
        total_bytes: u64,
        now: Timestamp,
    ) -> Result<(Vec<IdempotencyChange>, u64), EngineError> {
        // A deleted row leaves a tombstone in the storage engine, which a scan must step over, so
        // start at the timestamp up to which records were deleted. A queue row's key is a prefix
        // byte, a timestamp and an idempotency key, and the empty key sorts first.
        let deleted_until = self.deleted_until.load(Ordering::Relaxed);
        let lowest_key = "";
        let lower = queue_key(Timestamp::from_micros(deleted_until), lowest_key);
        let span = ScanRange { lower, ..ScanRange::default() };

        let mut evictions = Vec::new();
        let mut freed_bytes = 0;
        let snapshot = None;
        storage.scan(
            Table::Idempotency,
            span,
            snapshot,
            ReadMode::Cached,
            |row_key, encoded_size| {
                let (_prefix, unprefixed_key) = row_key.split_first().ok_or_else(corrupt_queue)?;
                let (stamp, key) = parse_queue_key(unprefixed_key).ok_or_else(corrupt_queue)?;

                // The queue is ordered by age, so the scan ends at the first record that may stay.
                let is_within_limit =
                    total_bytes.saturating_sub(freed_bytes) <= IDEMPOTENCY_BYTES_MAX;
                let is_young = now < stamp.plus_seconds(IDEMPOTENCY_KEPT_SECONDS_MIN);
                let may_stay = is_young || (is_live(stamp, now) && is_within_limit);
                if may_stay || evictions.len() == RECLAIM_ITEMS_MAX {
                    return Ok(ControlFlow::Break(()));
                }

                let size =
                    u32::from_le_bytes(encoded_size.try_into().map_err(|_| corrupt_queue())?);
                let key = IdempotencyKey::new(key).map_err(|_| corrupt_queue())?;
                freed_bytes += u64::from(size);
                evictions.push(IdempotencyChange::Evicted { key, stamp });
                Ok(ControlFlow::Continue(()))
            },
        )?;

        Ok((evictions, freed_bytes))
    }
}

/// Returns the timestamps of the records among `evictions` that had not expired yet, oldest first.
pub(super) fn stamps_of_live_records(
    evictions: &[IdempotencyChange],
    now: Timestamp,
) -> Vec<Timestamp> {
    let stamps = evictions.iter().filter_map(|change| match change {
        IdempotencyChange::Evicted { stamp, .. } => Some(*stamp),
        IdempotencyChange::Inserted { .. } => None,
    });
    stamps.filter(|stamp| is_live(*stamp, now)).collect()
}

fn is_live(stamp: Timestamp, now: Timestamp) -> bool {
    now < stamp.plus_seconds(IDEMPOTENCY_KEPT_SECONDS)
}

fn corrupt_queue() -> EngineError {
    EngineError::Corrupt("the queue of idempotency records".into())
}
