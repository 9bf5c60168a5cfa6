//! `ArchiveRestore`: a data directory made from an archive: the tables of a snapshot, and the records after it as a log of its own.
//!
//! It must not know where they come from.

use std::{
    io,
    marker::PhantomData,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use kvstore_storage::{BackupError, LogRecord, OpenError, Position, RestoreSink, permissions::give_to_owner};

use crate::{
    config::{ChangesKept, EmbeddedConfig},
    data_dir::{RestoreTarget, identity::Lineage},
    durable::{DurableEngine, database::LOG, read_only},
    engine::Engine as _,
    log::{
        commit_record::CommitRecord,
        wal::{RebuiltLog, RecordId, mark::AppliedPosition},
    },
    tables::Tables,
};

/// A data directory in the making. Unless it is finished, what was put there is removed with it.
pub struct ArchiveRestore<T> {
    /// With the heads of the last record that has any. Before the target: it is closed before its files go.
    log: Option<(RebuiltLog, Bytes)>,
    target: RestoreTarget,
    root: PathBuf,
    tables: PhantomData<fn() -> T>,
}

impl<T: Tables> ArchiveRestore<T> {
    pub(crate) fn new(root: &Path) -> Result<Self, OpenError> {
        Ok(Self { log: None, target: RestoreTarget::begin::<T>(root)?, root: root.to_owned(), tables: PhantomData })
    }

    /// Makes it a store of its own that goes on from this record of the store `origin`, and opens it once: the log is replayed, and refused
    /// where it ends earlier. Gives the new identity. Blocks.
    ///
    /// # Errors
    /// It can't be written, or opened.
    pub fn finish(self, origin: &str, last: RecordId, position: Position) -> Result<String, BackupError> {
        let Self { log, target, root, .. } = self;
        let unwritable = |source| BackupError::Write { path: root.clone(), source };
        log.map_or(Ok(()), |(mut log, _)| log.sync()).map_err(unwritable)?;
        let lineage = Lineage { origins: Vec::new(), continued: Some(last) };
        let identity = target.finish(origin, AppliedPosition { record: last.number, position }, &lineage).map_err(unwritable)?;
        let replayed = replay::<T>(&root);
        give_to_owner(&root).map_err(|error| OpenError::Unusable { path: root.clone(), reason: error.to_string() })?;
        Ok(replayed.map(|()| identity)?)
    }
}

fn replay<T: Tables>(root: &Path) -> Result<(), OpenError> {
    let config = EmbeddedConfig { changes_kept: ChangesKept { bytes: 0, age: Duration::ZERO }, ..EmbeddedConfig::new(root) };
    let engine = DurableEngine::<T>::open(&config)?;
    engine.flush().map_err(|error| OpenError::Other(error.to_string()))?;
    engine.database.load().purge_log(0);
    Ok(())
}

impl<T: Tables> RestoreSink for ArchiveRestore<T> {
    fn begin(&mut self) -> io::Result<PathBuf> {
        self.log = None;
        self.target.empty_database()?;
        Ok(self.target.database())
    }

    fn append(&mut self, record: &LogRecord) -> io::Result<()> {
        let (log, last_heads) = match &mut self.log {
            Some(begun) => begun,
            None => {
                let database = self.target.database();
                let tip = read_only::tip::<T>(&database).map_err(io::Error::other)?;
                let log = RebuiltLog::begin(&database.join(LOG), self.target.identity(), tip.record)?;
                self.log.insert((log, unchanged(tip.position, tip.request_bytes)))
            }
        };
        *last_heads = if record.heads.is_empty() {
            let before = CommitRecord::decode_heads(last_heads).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
            unchanged(before.position, before.request_bytes)
        } else {
            record.heads.clone()
        };
        log.append(record.id, last_heads, &record.values)
    }
}

/// The heads of a record that changes nothing.
fn unchanged(position: Position, request_bytes: u64) -> Bytes {
    let mut heads = Vec::new();
    CommitRecord { position, request_bytes, ..CommitRecord::default() }.encode_heads(&mut heads);
    heads.into()
}
