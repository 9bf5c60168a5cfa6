//! Looks up idempotency records by key and evicts them oldest first.
//!
//! Each record has two rows in the same table. One row holds the record under its idempotency key.
//! The other row is in the *queue*, which is ordered by timestamp, and holds the size of both rows.
//! Queue rows sort after all record rows, so a scan of the queue needs no upper bound.

use std::{ops::ControlFlow, sync::atomic::Ordering};

use kvstore_storage::{
    EngineError,
    limits::{IDEMPOTENCY_BYTES_MAX, RECLAIM_ITEMS_MAX},
};
use kvstore_types::{
    IdempotencyKey, IdempotencyRecord, Timestamp, limits::IDEMPOTENCY_KEPT_SECONDS,
};

use super::database::DatabaseGeneration;
use crate::{
    log::commit_record::IdempotencyChange,
    tables::{
        ReadMode, ScanRange, StorageEngine, Table,
        layout::{idempotency_record_key, parse_queue_key, queue_key},
    },
};

impl<T: StorageEngine> DatabaseGeneration<T> {
    /// Returns the idempotency record for `key`. Does not trigger a write-back, because the
    /// committer must not block on a full disk.
    pub(crate) fn idempotency_record(
        &self,
        key: &IdempotencyKey,
    ) -> Result<Option<IdempotencyRecord>, EngineError> {
        match self.dirty.lock().idempotency_change(key) {
            Some(IdempotencyChange::Inserted { record, .. }) => return Ok(Some(record.clone())),
            Some(IdempotencyChange::Evicted { .. }) => return Ok(None),
            None => {}
        }

        let snapshot = None;
        let stored = self.storage.get(
            Table::Idempotency,
            &idempotency_record_key(key.as_str()),
            snapshot,
            ReadMode::Cached,
        )?;
        Ok(stored.as_deref().map(IdempotencyRecord::decode).transpose()?)
    }

    /// Returns deletions for the records that have expired, and for the oldest records that must go
    /// to keep the total within `IDEMPOTENCY_BYTES_MAX`. Also returns the number of bytes that the
    /// deletions free.
    pub(super) fn expired_idempotency_records(
        &self,
        now: Timestamp,
    ) -> Result<(Vec<IdempotencyChange>, u64), EngineError> {
        let total_bytes = self.idempotency_bytes();

        // A deleted row leaves a tombstone in the storage engine, which a scan must step over, so
        // start at the timestamp up to which records were deleted. A queue row's key is a prefix
        // byte, a timestamp and an idempotency key, and the empty key sorts first.
        let deleted_until = self.idempotency_deleted_until.load(Ordering::Relaxed);
        let lowest_key = "";
        let lower = queue_key(Timestamp::from_micros(deleted_until), lowest_key);
        let span = ScanRange { lower, ..ScanRange::default() };

        let mut evictions = Vec::new();
        let mut freed_bytes = 0;
        let snapshot = None;
        self.storage.scan(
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
                let may_stay = is_live(stamp, now) && is_within_limit;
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
