//! Builds a data directory from an archive: the files of a snapshot, followed by the log records
//! after that snapshot. This module must not know where the archive is stored.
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
    time::Duration,
};

use kvstore_storage::{
    BackupError, LogRecord, OpenError, RestorePoint, RestoreSink, permissions::chown_to_dir_owner,
};

use super::{
    archive_replay::ArchiveReplay,
    from_backup::{RestoreDestination, RestoredStore},
};
use crate::{
    config::{ChangeRetention, EmbeddedConfig},
    data_dir::{
        TokenPolicy,
        lineage::Lineage,
        open_errors::{startup_error, unusable},
    },
    engine::{
        Engine as _,
        durable::{DurableEngine, read_only},
    },
    log::wal::mark::AppliedPosition,
    restore::deletion_filter::DeletionFilter,
    rocksdb::RocksStorage,
    tables::StorageEngine,
};

/// Starts restoring a data directory from an archive. Blocks.
///
/// # Errors
/// Fails if the directory contains data, is in use or cannot be written.
pub fn begin_restore(
    data_dir: &Path,
) -> Result<ArchiveRestore<impl StorageEngine + use<>>, OpenError> {
    ArchiveRestore::<RocksStorage>::new(data_dir)
}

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
    fn new(root: &Path) -> Result<Self, OpenError> {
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
        let identity = target
            .finish(&point.store, end, &restored_lineage(point, tokens))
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

        if record.id.number != replay.last_record() + 1 {
            return Err(io::Error::other(format!(
                "record {} follows record {}, but records must be consecutive",
                record.id.number,
                replay.last_record()
            )));
        }

        replay.apply(record, &mut self.deletions).map_err(io::Error::other)
    }
}

/// Returns the lineage of a store that was restored to `point`.
fn restored_lineage(point: &RestorePoint, tokens: TokenPolicy) -> Lineage {
    Lineage {
        continued: Some(point.record),
        abandoned: point.abandoned,
        revision_floor: Some(point.highest_revision),
        tokens,
        ..Lineage::default()
    }
}

/// Opens and closes the restored store, which fails if startup would reject it.
fn open_once<T: StorageEngine>(root: &Path) -> Result<(), OpenError> {
    let config = EmbeddedConfig {
        change_retention: ChangeRetention { bytes: 0, age: Duration::ZERO },
        ..EmbeddedConfig::new(root)
    };
    DurableEngine::<T>::open(&config)?.flush().map_err(|error| OpenError::Other(error.to_string()))
}
