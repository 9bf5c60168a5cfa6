//! The commit log of a standalone node, backed by its write-ahead log.

use std::sync::{Arc, OnceLock};

use kvstore_storage::EngineError;
use parking_lot::Mutex;

use super::{
    CommitLog,
    applied_state::AppliedState,
    archive_retention::ArchiveRetention,
    change_feed::ChangeFeed,
    commit_record::{CommitRecord, MessageStorage},
    wal::{
        AppendError, LogStats, RecordId, WriteAheadLog,
        mark::{AppliedPosition, HighWaterMark},
    },
};
use crate::config::ChangeRetention;

/// The capacity of the encoding buffer for each change of a record.
const ESTIMATED_CHANGE_BYTES: usize = 128;
/// The capacity of the encoding buffer for the rest of the entry headers.
const ESTIMATED_FIXED_BYTES: usize = 64;

/// The log of one database.
pub(crate) struct LocalLog {
    /// Held during a sync, so code that runs on an async worker must never acquire it.
    wal: Mutex<WriteAheadLog>,
    stats: Arc<LogStats>,
    feed: Arc<ChangeFeed>,
    /// The file that records the last acknowledged write. Set when recovery is complete.
    mark: OnceLock<HighWaterMark>,
    archive: Option<Arc<ArchiveRetention>>,
}

impl LocalLog {
    pub(crate) fn new(
        wal: WriteAheadLog,
        feed: ChangeFeed,
        archive: Option<Arc<ArchiveRetention>>,
    ) -> Self {
        Self {
            stats: wal.stats(),
            wal: Mutex::new(wal),
            feed: Arc::new(feed),
            mark: OnceLock::new(),
            archive,
        }
    }

    /// Starts recording acknowledged writes in the high-water mark.
    pub(crate) fn set_high_water_mark(&self, mark: HighWaterMark) {
        // This method is called only once, so `set` cannot fail.
        let _ = self.mark.set(mark);
    }

    fn append(&self, record: &CommitRecord) -> Result<RecordId, EngineError> {
        let change_count = record.keys.len() + record.idempotency_changes.len();
        let mut headers =
            Vec::with_capacity(ESTIMATED_CHANGE_BYTES * change_count + ESTIMATED_FIXED_BYTES);
        record.encode_headers(&mut headers);

        let appended = self.wal.lock().append(&headers, record.values());
        let id = appended.map_err(|error| match error {
            AppendError::NoSpace(error) => EngineError::NoSpace(error.to_string()),
            AppendError::Failed(error) => EngineError::Write(format!("the log: {error}")),
        })?;

        if let Some(mark) = self.mark.get() {
            mark.advance(AppliedPosition { record: id.number, position: record.position });
        }
        Ok(id)
    }
}

impl CommitLog for LocalLog {
    fn commit(&self, record: CommitRecord, state: &dyn AppliedState) -> Result<(), EngineError> {
        let id = self.append(&record)?;
        state.apply(id, &record)?;

        let end = self.wal.lock().end();
        self.feed.publish(id, &record, end);
        Ok(())
    }

    fn message_storage(&self) -> MessageStorage {
        MessageStorage::LogOnly
    }

    fn change_feed(&self) -> &Arc<ChangeFeed> {
        &self.feed
    }

    fn stats(&self) -> &LogStats {
        &self.stats
    }

    /// Deletes the files outside `retention`, and further ones to free `shortfall_bytes` of disk
    /// space. `persisted` is the number of the last record that the storage engine has flushed.
    /// Returns whether another flush would allow more files to be deleted.
    fn purge(&self, persisted: u64, retention: &ChangeRetention, shortfall_bytes: u64) -> bool {
        let mut wal = self.wal.lock();
        // A record may be deleted only if neither a replay nor the archive still needs it.
        let mut purgeable_until = persisted;
        if let Some(archive) = &self.archive {
            let archive_limit = archive.purgeable_until(&wal.closed_segments(), shortfall_bytes);
            purgeable_until = purgeable_until.min(archive_limit);
        }

        wal.purge(purgeable_until, retention, shortfall_bytes);
        wal.needs_flush(persisted, retention, shortfall_bytes)
    }

    fn has_space(&self) -> bool {
        self.wal.lock().has_space()
    }

    #[cfg(test)]
    fn during_sync(&self, action: &mut dyn FnMut()) {
        let _held = self.wal.lock();
        action();
    }
}
