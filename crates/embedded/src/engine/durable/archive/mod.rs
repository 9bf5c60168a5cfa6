//! Exposes the engine's log, checkpoints and [`Lineage`] to the archiver. All record IDs that the
//! archiver sees are archive IDs (`ids.rs`), which have the same numbers as the local IDs.

mod ids;
mod reader;

use std::{io, sync::Arc};

use arc_swap::ArcSwap;
use kvstore_storage::{
    ArchiveRole, ArchiveSource, EngineError, LogCheckpoint, LogRecord, Position, StoreError,
};

use self::{ids::ArchiveIds, reader::ArchiveReader};
use super::{
    database::{DatabaseGeneration, EngineContext},
    read_only,
};
use crate::{
    data_dir::{format::DirectoryOwner, identity::cluster_name, lineage::Lineage},
    disk::free_space::WriteAvailability,
    engine::{ArchiveRoleFn, Engine, checkpoint},
    log::{
        archive_retention::{ArchiveProgress, ArchiveRetention},
        change_feed::ChangeFeed,
        wal::RecordId,
    },
    tables::StorageEngine,
};

/// The cluster number of a node whose cluster has not been bootstrapped yet.
const NOT_BOOTSTRAPPED: u32 = 0;

pub(super) struct EngineArchiveSource<E, T> {
    /// Must be dropped before `engine`, so that the data directory stays locked until the database
    /// is closed.
    database: Arc<ArcSwap<DatabaseGeneration<T>>>,
    feed: Arc<ChangeFeed>,
    engine: Arc<E>,
    retention: Arc<ArchiveRetention>,
    owner: DirectoryOwner,
    lineage: Lineage,
    /// The last record that the data contained when a cluster was created (*bootstrapped*) from it.
    bootstrap_record: Option<RecordId>,
    role: ArchiveRoleFn,
    reader: ArchiveReader,
}

impl<E: Engine, T: StorageEngine> EngineArchiveSource<E, T> {
    pub(super) fn new(
        engine: &Arc<E>,
        database: &Arc<ArcSwap<DatabaseGeneration<T>>>,
        context: &EngineContext,
        role: ArchiveRoleFn,
    ) -> Option<Self> {
        Some(Self {
            database: Arc::clone(database),
            feed: engine.change_feed()?,
            engine: Arc::clone(engine),
            retention: context.archive.clone()?,
            owner: context.directory.owner(),
            lineage: context.directory.lineage().clone(),
            bootstrap_record: context.directory.bootstrap_record(),
            role,
            reader: ArchiveReader::default(),
        })
    }

    /// Returns the number that identifies the cluster, or `None` on a standalone node.
    fn cluster_number(&self) -> Option<u32> {
        (self.owner == DirectoryOwner::Cluster).then(|| self.feed.end().store)
    }

    fn archive_ids(&self) -> ArchiveIds {
        match self.cluster_number() {
            Some(number) => ArchiveIds::Cluster { number },
            None => ArchiveIds::Standalone { last_restored: self.lineage.continued },
        }
    }
}

impl<E: Engine, T: StorageEngine> ArchiveSource for EngineArchiveSource<E, T> {
    fn name(&self) -> Option<String> {
        match self.cluster_number() {
            None => self.engine.identity(),
            Some(NOT_BOOTSTRAPPED) => None,
            Some(number) => Some(cluster_name(number)),
        }
    }

    fn origins(&self) -> Vec<String> {
        self.lineage.origins.clone()
    }

    /// Returns the number of the last record that this store has inherited from `origin`.
    fn inherited_until(&self, origin: &str) -> Option<u64> {
        // A restore from an archive records its origin first. Each bootstrap appends another
        // origin.
        let origins = &self.lineage.origins;
        if origins.first().is_some_and(|first| first == origin)
            && let Some(last_restored) = self.lineage.continued
        {
            return Some(last_restored.number);
        }

        // `cluster init` and `cluster recover` each append one record before they bootstrap the
        // cluster. That record was not inherited from the earlier store, so subtract it.
        if origins.last().is_some_and(|last| last == origin)
            && let Some(bootstrap) = self.bootstrap_record
        {
            return Some(bootstrap.number.saturating_sub(1));
        }
        None
    }

    fn abandoned(&self) -> Option<RecordId> {
        self.lineage.abandoned
    }

    fn role(&self) -> ArchiveRole {
        (self.role)()
    }

    fn last_applied(&self) -> (RecordId, Position) {
        let end = self.feed.end();
        (self.archive_ids().before_cursor(end), self.engine.position())
    }

    fn written_bytes(&self) -> u64 {
        self.database.load().log.stats().written_bytes()
    }

    /// Returns the records that an archive may already contain: the last one saved as archived, the
    /// last one at a standalone node's startup, and the last one that was restored.
    fn resume_points(&self) -> Vec<RecordId> {
        let is_standalone = self.cluster_number().is_none();
        let opened_at = is_standalone.then(|| self.archive_ids().of(self.feed.opened_at()));
        let saved = self.retention.progress().and_then(|progress| progress.archived);
        [saved, opened_at, self.lineage.continued].into_iter().flatten().collect()
    }

    fn read_after(&self, after: RecordId, bytes_max: u64) -> Result<Vec<LogRecord>, EngineError> {
        self.reader.read_after(&self.feed, self.archive_ids(), after, bytes_max)
    }

    fn checkpoint(&self) -> Result<LogCheckpoint, StoreError> {
        let checkpoint = checkpoint::create(&*self.engine)?;
        let tip = read_only::tip::<T>(checkpoint.path())
            .map_err(|error| StoreError::Checkpoint(error.to_string()))?;
        let last = self.archive_ids().of(tip.record);
        Ok(LogCheckpoint { checkpoint, last, position: tip.position })
    }

    fn is_low_on_space(&self) -> bool {
        matches!(
            self.engine.write_availability(),
            WriteAvailability::Low(_) | WriteAvailability::Full(_)
        )
    }

    fn saved_location(&self) -> Option<String> {
        self.retention.progress().map(|progress| progress.location)
    }

    fn save_progress(&self, location: &str, last_archived: Option<RecordId>) -> io::Result<()> {
        self.retention
            .write(ArchiveProgress { location: location.to_owned(), archived: last_archived })
    }

    fn retain_after(&self, record: u64) {
        self.retention.retain_after(record);
    }
}
