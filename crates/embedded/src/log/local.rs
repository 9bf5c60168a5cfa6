//! `LocalLog`: the commit log of a single node, which is its write-ahead log.

use std::sync::{Arc, OnceLock};

use kvstore_storage::EngineError;
use parking_lot::Mutex;

use super::{
    CommitLog,
    archive_hold::ArchiveHold,
    change_feed::ChangeFeed,
    commit_record::CommitRecord,
    wal::{
        AppendError, LogFigures, RecordId, WriteAheadLog,
        mark::{AppliedPosition, HighWaterMark},
    },
};
use crate::{config::ChangesKept, state::State};

/// The log of one database.
pub(crate) struct LocalLog {
    /// Held while a record is synced, so nothing that an async worker calls may take it.
    wal: Mutex<WriteAheadLog>,
    figures: Arc<LogFigures>,
    feed: Arc<ChangeFeed>,
    /// Set once what was recovered is served.
    mark: OnceLock<HighWaterMark>,
    archive: Option<Arc<ArchiveHold>>,
}

impl LocalLog {
    pub(crate) fn new(
        wal: WriteAheadLog,
        feed: ChangeFeed,
        archive: Option<Arc<ArchiveHold>>,
    ) -> Self {
        Self {
            figures: wal.figures(),
            wal: Mutex::new(wal),
            feed: Arc::new(feed),
            mark: OnceLock::new(),
            archive,
        }
    }

    /// Notes from now on how far acknowledged writes go.
    pub(crate) fn keep(&self, mark: HighWaterMark) {
        // It is done once.
        let _ = self.mark.set(mark);
    }

    fn append(&self, record: &CommitRecord) -> Result<RecordId, EngineError> {
        let mut heads = Vec::with_capacity(128 * (record.keys.len() + record.requests.len()) + 64);
        record.encode_heads(&mut heads);
        let appended = self.wal.lock().append(&heads, record.values());
        let id = appended.map_err(|error| match error {
            AppendError::NoRoom(error) => EngineError::NoSpace(error.to_string()),
            AppendError::Failed(error) => EngineError::Write(format!("the log: {error}")),
        })?;
        if let Some(mark) = self.mark.get() {
            mark.note(AppliedPosition { record: id.number, position: record.position });
        }
        Ok(id)
    }
}

impl CommitLog for LocalLog {
    fn commit(&self, record: CommitRecord, state: &dyn State) -> Result<(), EngineError> {
        let id = self.append(&record)?;
        state.apply(id, &record)?;
        let end = self.wal.lock().end();
        self.feed.publish(id, &record, end);
        Ok(())
    }

    fn change_feed(&self) -> &Arc<ChangeFeed> {
        &self.feed
    }

    fn figures(&self) -> &LogFigures {
        &self.figures
    }

    fn purge(&self, persisted: u64, kept: &ChangesKept, missing_bytes: u64) -> bool {
        let mut wal = self.wal.lock();
        let released = self
            .archive
            .as_ref()
            .map_or(u64::MAX, |hold| hold.released(&wal.closed_segments(), missing_bytes));
        wal.purge(persisted.min(released), kept, missing_bytes);
        wal.last().number > persisted
    }

    fn has_room(&self) -> bool {
        self.wal.lock().has_room()
    }

    #[cfg(test)]
    fn during_sync(&self, act: &mut dyn FnMut()) {
        let _held = self.wal.lock();
        act();
    }
}
