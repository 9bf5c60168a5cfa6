//! Applies the log records of an archive to a restored snapshot.
//!
//! Records go directly to the storage engine in bounded batches and are never written to a log. A
//! restore therefore needs about as much disk space as the data, regardless of how much it replays.

use std::{io, path::Path, sync::Arc};

use kvstore_storage::{EngineError, LogRecord};

use super::{deletion_filter::DeletionFilter, from_backup::RestoreDestination};
use crate::{
    config::EmbeddedConfig,
    entry_cache::key_state::CachedKeyState,
    limits::FLUSHES_MAX,
    log::commit_record::{CommitRecord, MessageStorage},
    tables::{
        StorageEngine, Table,
        applied_tip::AppliedLogTip,
        layout::POSITION_KEY,
        stored_meta::{decode_tip, stored_tip},
        write_set::WriteSet,
    },
};

/// Records are collected in memory up to this size before they are written to the storage engine.
const BATCH_BYTES: usize = 16 << 20;

/// The open storage engine and the records that have not been written to it yet.
pub(super) struct ArchiveReplay<T> {
    storage: T,
    /// The last applied record, and the store's revision, timestamp and counters after that record.
    tip: AppliedLogTip,
    batch: WriteSet,
}

impl<T: StorageEngine> ArchiveReplay<T> {
    pub(super) fn open(target: &RestoreDestination, root: &Path) -> io::Result<Self> {
        let config = EmbeddedConfig::new(root);
        let predecessor = None;
        let storage = T::open(&target.database(), &target.directory(), &config, predecessor)
            .map_err(io::Error::other)?;
        let tip = stored_tip(&storage).map_err(io::Error::other)?;
        Ok(Self { storage, tip, batch: WriteSet::default() })
    }

    /// Returns the number of the last applied record.
    pub(super) const fn last_record(&self) -> u64 {
        self.tip.record.number
    }

    pub(super) fn apply(
        &mut self,
        LogRecord { id, headers, values, .. }: &LogRecord,
        deletions: &mut DeletionFilter,
    ) -> Result<(), EngineError> {
        // A Raft log entry that changed no data has no headers, and leaves the counters unchanged.
        let mut record = if headers.is_empty() {
            CommitRecord {
                position: self.tip.position,
                idempotency_bytes: self.tip.idempotency_bytes,
                ..CommitRecord::default()
            }
        } else {
            CommitRecord::decode(headers, values.clone())?
        };

        self.tip = AppliedLogTip {
            position: record.position,
            record: *id,
            idempotency_bytes: record.idempotency_bytes,
        };

        // Drop the deletions that this restore undoes, and the later changes to their keys.
        deletions.apply(&mut record.keys);
        self.batch.add_record(&record, self.tip);
        for change in &record.keys {
            // The log of a single node has no deletions for its messages.
            let entry = change.stored_entry(MessageStorage::LogOnly);
            let entry = entry.map(|(header, value)| (header, value.clone()));
            self.batch.add_key(change, Arc::new(CachedKeyState::new(id.number, entry)));
        }

        if self.batch.bytes() >= BATCH_BYTES {
            self.write_batch()?;
        }
        Ok(())
    }

    fn write_batch(&mut self) -> Result<(), EngineError> {
        self.storage.wait_for_capacity();
        self.storage.write(&std::mem::take(&mut self.batch))
    }

    /// Makes all records durable. A flush can miss the last write if another flush was already
    /// running, so the result is checked.
    pub(super) fn finish(mut self) -> Result<(), EngineError> {
        self.write_batch()?;

        for _ in 0..FLUSHES_MAX {
            let wait_until_done = true;
            self.storage.flush(wait_until_done)?;
            let flushed = self.storage.get_flushed(Table::Meta, POSITION_KEY)?;
            if decode_tip(flushed.as_deref())?.record == self.tip.record {
                return Ok(());
            }
        }
        Err(EngineError::Write("the restored records could not be flushed to disk".into()))
    }
}
