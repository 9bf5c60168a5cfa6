//! Idempotency records: looked up by key, forgotten oldest first.

use std::{ops::ControlFlow, sync::atomic::Ordering};

use kvstore_storage::{
    EngineError,
    limits::{IDEMPOTENCY_BYTES_MAX, RECLAIM_ITEMS_MAX},
};
use kvstore_types::{
    IdempotencyKey, IdempotencyRecord, Timestamp, limits::IDEMPOTENCY_KEPT_SECONDS,
};

use super::database::Database;
use crate::{
    log::commit_record::RequestChange,
    tables::{
        ReadMode, Span, Table, Tables,
        layout::{parse_queue_key, queue_key, record_key},
    },
};

impl<T: Tables> Database<T> {
    /// Writes nothing back: the committer must not wait for a full disk.
    pub(crate) fn request(
        &self,
        key: &IdempotencyKey,
    ) -> Result<Option<IdempotencyRecord>, EngineError> {
        match self.dirty.lock().request(key) {
            Some(RequestChange::Kept { record, .. }) => return Ok(Some(record.clone())),
            Some(RequestChange::Forgotten { .. }) => return Ok(None),
            None => {}
        }
        let stored =
            self.tables.get(Table::Requests, &record_key(key.as_str()), None, ReadMode::Cached)?;
        Ok(stored.as_deref().map(IdempotencyRecord::decode).transpose()?)
    }

    /// Records that have ended, or are too many, and the bytes that they take.
    pub(super) fn ended_requests(
        &self,
        now: Timestamp,
    ) -> Result<(Vec<RequestChange>, u64), EngineError> {
        let (kept_bytes, mut ended, mut bytes) = (self.request_bytes(), Vec::new(), 0);
        // Skips the tombstones of those that were forgotten before.
        let lower = queue_key(Timestamp::from_micros(self.forgotten.load(Ordering::Relaxed)), "");
        self.tables.scan(
            Table::Requests,
            Span { lower, ..Span::default() },
            None,
            ReadMode::Cached,
            |queued, taken| {
                let damaged = || EngineError::Damaged("the queue of idempotency records".into());
                let (stamp, key) = queued.get(1..).and_then(parse_queue_key).ok_or_else(damaged)?;
                let counts = now < stamp.plus_seconds(IDEMPOTENCY_KEPT_SECONDS)
                    && kept_bytes.saturating_sub(bytes) <= IDEMPOTENCY_BYTES_MAX;
                if counts || ended.len() == RECLAIM_ITEMS_MAX {
                    return Ok(ControlFlow::Break(()));
                }
                bytes += u64::from(u32::from_le_bytes(taken.try_into().map_err(|_| damaged())?));
                ended.push(RequestChange::Forgotten {
                    key: IdempotencyKey::new(key).map_err(|_| damaged())?,
                    stamp,
                });
                Ok(ControlFlow::Continue(()))
            },
        )?;
        Ok((ended, bytes))
    }
}
