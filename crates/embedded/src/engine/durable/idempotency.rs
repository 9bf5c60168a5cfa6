//! Looks up idempotency records by key and evicts them oldest first.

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

        let stored = self.storage.get(
            Table::Idempotency,
            &idempotency_record_key(key.as_str()),
            None,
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
        let (total_bytes, mut expired, mut bytes) = (self.idempotency_bytes(), Vec::new(), 0);
        // Skip the tombstones of records that were already deleted.
        let lower = queue_key(
            Timestamp::from_micros(self.idempotency_deleted_until.load(Ordering::Relaxed)),
            "",
        );
        self.storage.scan(
            Table::Idempotency,
            ScanRange { lower, ..ScanRange::default() },
            None,
            ReadMode::Cached,
            |queued, size| {
                let corrupt = || EngineError::Corrupt("the queue of idempotency records".into());
                let (stamp, key) = queued.get(1..).and_then(parse_queue_key).ok_or_else(corrupt)?;
                let should_keep = now < stamp.plus_seconds(IDEMPOTENCY_KEPT_SECONDS)
                    && total_bytes.saturating_sub(bytes) <= IDEMPOTENCY_BYTES_MAX;
                if should_keep || expired.len() == RECLAIM_ITEMS_MAX {
                    return Ok(ControlFlow::Break(()));
                }
                bytes += u64::from(u32::from_le_bytes(size.try_into().map_err(|_| corrupt())?));
                expired.push(IdempotencyChange::Evicted {
                    key: IdempotencyKey::new(key).map_err(|_| corrupt())?,
                    stamp,
                });
                Ok(ControlFlow::Continue(()))
            },
        )?;
        Ok((expired, bytes))
    }
}
