//! Builds a data directory from an archive: the files of a snapshot, followed by the log records
//! after that snapshot.
//!
//! Records are applied directly to the storage engine in bounded batches and are never written to a
//! log. A restore therefore needs about as much disk space as the data, regardless of how much log
//! it replays. This module must not know where the archive is stored.
//!
//! The caller uses an `ArchiveRestore` in this order:
//!
//! 1. `begin` returns an empty directory, into which the caller writes the snapshot's files.
//!    Calling `begin` again discards the earlier attempt.
//! 2. `append` applies each later record. The first call opens the storage engine.
//! 3. `finish` flushes the records and turns the directory into a store.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use kvstore_storage::{
    BackupError, EngineError, LogRecord, OpenError, RestorePoint, RestoreSink,
    permissions::chown_to_dir_owner,
};
use kvstore_types::Revision;

use super::from_backup::{RestoreDestination, RestoredStore};
use crate::{
    config::{ChangeRetention, EmbeddedConfig},
    data_dir::{
        TokenPolicy,
        identity::Lineage,
        open_errors::{startup_error, unusable},
    },
    engine::{
        Engine as _,
        durable::{
            DurableEngine,
            database::{decode_tip, stored_tip},
            read_only,
        },
    },
    entry_cache::key_state::CachedKeyState,
    limits::{FLUSHES_MAX, RESTORED_REVISIONS_RANDOM_MAX},
    log::{
        commit_record::{CommitRecord, NewState},
        wal::mark::AppliedPosition,
    },
    restore::deletion_filter::DeletionFilter,
    tables::{
        StorageEngine, Table,
        layout::{AppliedLogTip, POSITION_KEY},
    },
    write_back::write_set::WriteSet,
};

/// Records are collected in memory up to this size before they are written to the storage engine.
const BATCH_BYTES: usize = 16 << 20;

/// A data directory that is being restored. Dropping it before [`finish`](Self::finish) removes
/// everything that was written.
pub struct ArchiveRestore<T> {
    /// Declared before the target, so that the storage engine is closed before its files are
    /// removed.
    replay: Option<ArchiveReplay<T>>,
    target: RestoreDestination,
    root: PathBuf,
    /// The deletions that the replay leaves out. By default, there are none.
    pub deletions: DeletionFilter,
}

impl<T: StorageEngine> ArchiveRestore<T> {
    pub(crate) fn new(root: &Path) -> Result<Self, OpenError> {
        Ok(Self {
            replay: None,
            target: RestoreDestination::begin::<T>(root)?,
            root: root.to_owned(),
            deletions: DeletionFilter::default(),
        })
    }

    /// Gives the directory a new identity and opens the store once, which fails if the data ends
    /// before `point`. Blocks.
    ///
    /// # Errors
    /// The directory cannot be written or opened.
    pub fn finish(
        self,
        point: &RestorePoint,
        tokens: TokenPolicy,
    ) -> Result<RestoredStore, BackupError> {
        let Self { replay, target, root, .. } = self;
        if let Some(replay) = replay {
            replay.finish().map_err(startup_error)?;
        }
        let access_document = read_only::access_document::<T>(&target.database())?;

        let end = AppliedPosition { record: point.record.number, position: point.position };
        let identity = restored_lineage(point, tokens)
            .and_then(|lineage| target.finish(&point.store, end, &lineage))
            .map_err(|source| BackupError::Write { path: root.clone(), source })?;

        // Opening the store creates files, which must get the right owner even if it fails.
        let opened = open_once::<T>(&root);
        chown_to_dir_owner(&root).map_err(|error| unusable(&root, error))?;
        opened?;

        Ok(RestoredStore { identity, position: point.position, access_document })
    }
}

impl<T: StorageEngine> RestoreSink for ArchiveRestore<T> {
    fn begin(&mut self) -> io::Result<PathBuf> {
        self.replay = None;
        self.deletions.restart();
        self.target.reset_database_dir()?;
        Ok(self.target.database())
    }

    fn append(&mut self, record: &LogRecord) -> io::Result<()> {
        let replay = match &mut self.replay {
            Some(replay) => replay,
            None => self.replay.insert(ArchiveReplay::open(&self.target, &self.root)?),
        };

        if record.id.number != replay.tip.record.number + 1 {
            return Err(io::Error::other(format!(
                "record {} follows record {}, but records must be consecutive",
                record.id.number, replay.tip.record.number
            )));
        }

        replay.apply(record, &mut self.deletions).map_err(io::Error::other)
    }
}

/// The open storage engine and the records that have not been written to it yet.
struct ArchiveReplay<T> {
    storage: T,
    /// The last applied record, and the store's revision, timestamp and counters after that record.
    tip: AppliedLogTip,
    batch: WriteSet,
}

impl<T: StorageEngine> ArchiveReplay<T> {
    fn open(target: &RestoreDestination, root: &Path) -> io::Result<Self> {
        let config = EmbeddedConfig::new(root);
        let predecessor = None;
        let storage = T::open(&target.database(), &target.directory(), &config, predecessor)
            .map_err(io::Error::other)?;
        let tip = stored_tip(&storage).map_err(io::Error::other)?;
        Ok(Self { storage, tip, batch: WriteSet::default() })
    }

    fn apply(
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

        deletions.apply(&mut record.keys);
        self.batch.add_record(&record, self.tip);
        for change in &record.keys {
            let entry = match &change.after {
                NewState::Put(header, value) => Some((*header, value.clone())),
                NewState::Deleted(_) | NewState::Expired => None,
            };
            self.batch.add_key(change, Arc::new(CachedKeyState::new(id.number, entry)));
        }

        if self.batch.bytes() >= BATCH_BYTES { self.write_batch() } else { Ok(()) }
    }

    fn write_batch(&mut self) -> Result<(), EngineError> {
        self.storage.wait_for_capacity();
        self.storage.write(&std::mem::take(&mut self.batch))
    }

    /// Makes all records durable. A flush can miss the last write if another flush was already
    /// running, so the result is checked.
    fn finish(mut self) -> Result<(), EngineError> {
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

/// Returns the *lineage* of a store that was restored to `point`, which describes where its data
/// comes from. `continued` is the last restored record, and `abandoned` is the last record of the
/// history that a point-in-time restore discards. The store's revisions skip past `revision_floor`.
fn restored_lineage(point: &RestorePoint, tokens: TokenPolicy) -> io::Result<Lineage> {
    // The new store continues above the highest revision in the archive. Another store that was
    // restored from this archive, and ran without archiving, would have continued from the same
    // revision. Add a random offset, so that the two stores are unlikely to issue the same
    // revisions.
    let offset = getrandom::u64().map_err(io::Error::other)? % RESTORED_REVISIONS_RANDOM_MAX;
    let revision_floor = Revision(point.highest_revision.0.saturating_add(offset));

    Ok(Lineage {
        continued: Some(point.record),
        abandoned: point.abandoned,
        revision_floor: Some(revision_floor),
        tokens,
        ..Lineage::default()
    })
}

/// Opens and closes the restored store, which fails if startup would reject it.
fn open_once<T: StorageEngine>(root: &Path) -> Result<(), OpenError> {
    let config = EmbeddedConfig {
        change_retention: ChangeRetention { bytes: 0, age: Duration::ZERO },
        ..EmbeddedConfig::new(root)
    };
    DurableEngine::<T>::open(&config)?.flush().map_err(|error| OpenError::Other(error.to_string()))
}
