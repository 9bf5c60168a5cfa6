//! Idempotency records: looked up by key, forgotten oldest first.

use std::sync::atomic::Ordering;

use kvstore_storage::{
    EngineError,
    limits::{IDEMPOTENCY_BYTES_MAX, RECLAIM_ITEMS_MAX},
};
use kvstore_types::{IdempotencyKey, IdempotencyRecord, Timestamp, limits::IDEMPOTENCY_KEPT_SECONDS};
use rocksdb::{Direction, IteratorMode};

use super::{database::Database, write_back::WhenFull};
use crate::{
    log::commit_record::RequestChange,
    rocksdb::{
        errors::read_error,
        layout::{REQUESTS, parse_queue_key, queue_key, record_key},
    },
};

impl Database {
    pub(crate) fn request(&self, key: &IdempotencyKey) -> Result<Option<IdempotencyRecord>, EngineError> {
        self.write_back(WhenFull::Wait)?;
        let stored = self.db.get_cf(self.family(REQUESTS)?, record_key(key.as_str())).map_err(read_error)?;
        stored.map(|bytes| IdempotencyRecord::decode(&bytes).map_err(EngineError::from)).transpose()
    }

    /// Records that have ended, or are too many, and the bytes that they take.
    pub(super) fn ended_requests(&self, now: Timestamp) -> Result<(Vec<RequestChange>, u64), EngineError> {
        let (kept_bytes, mut ended, mut bytes) = (self.request_bytes(), Vec::new(), 0);
        // What was forgotten before is not gone through again.
        let oldest = queue_key(Timestamp::from_micros(self.forgotten.load(Ordering::Relaxed)), "");
        let queue = self.db.iterator_cf(self.family(REQUESTS)?, IteratorMode::From(&oldest, Direction::Forward));
        for queued in queue.take(RECLAIM_ITEMS_MAX) {
            let (queued, taken) = queued.map_err(read_error)?;
            let damaged = || EngineError::Damaged("the queue of idempotency records".into());
            let (stamp, key) = queued.get(1..).and_then(parse_queue_key).ok_or_else(damaged)?;
            if now < stamp.plus_seconds(IDEMPOTENCY_KEPT_SECONDS) && kept_bytes.saturating_sub(bytes) <= IDEMPOTENCY_BYTES_MAX {
                break;
            }
            bytes += u64::from(u32::from_le_bytes((*taken).try_into().map_err(|_| damaged())?));
            ended.push(RequestChange::Forgotten { key: IdempotencyKey::new(key).map_err(|_| damaged())?, stamp });
            self.forgotten.store(stamp.as_micros(), Ordering::Relaxed);
        }
        Ok((ended, bytes))
    }
}
