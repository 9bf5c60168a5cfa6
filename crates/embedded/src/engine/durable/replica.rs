//! Lets the engine act as a replica, which applies records from the Raft log and can install a
//! snapshot from another node.
//!
//! Each installed snapshot starts a new [`DatabaseGeneration`]. To *adopt* a snapshot is to take
//! its files into the data directory without using them yet.

use std::{path::Path, sync::Arc};

use bytes::Bytes;
use kvstore_storage::{EngineError, limits::RESERVE_FREE_BYTES_MIN};
use kvstore_types::Timestamp;
use tokio_util::sync::CancellationToken;

use super::{DurableEngine, database::DatabaseGeneration, verify::verify, write_back::WhenFull};
use crate::{
    engine::replica::{Replica, SnapshotOrigin},
    limits::{CHECK_MEMORY_MB, EXACT_SPACE_CHECK_BYTES},
    log::{
        applied_state::AppliedState as _, archive_retention::RetainedLog,
        commit_record::CommitRecord, wal::RecordId,
    },
    tables::{
        StorageEngine,
        applied_tip::AppliedLogTip,
        stored_meta::{last_flushed_record, stored_meta, stored_tip},
    },
};

impl<T: StorageEngine> DurableEngine<T> {
    pub fn id(&self) -> &str {
        self.context.directory.identity()
    }

    /// Prepares the data to bootstrap a cluster under `id` the next time it is opened. `origin` is
    /// the name under which the store has been archived so far.
    pub fn bootstrap_cluster(&self, id: &str, origin: &str) -> Result<(), EngineError> {
        let database = self.database.load();
        database.write_back(WhenFull::Fail)?;
        database.flush_and_wait()?;

        self.context
            .directory
            .bootstrap_cluster(id, origin, database.applied.tip().record)
            .map_err(|error| EngineError::Write(error.to_string()))
    }

    /// Opens an adopted snapshot as the successor of the storage engine `old`.
    fn open_snapshot(&self, path: &Path, old: &T) -> Result<(AppliedLogTip, T), EngineError> {
        let storage = T::open(path, &self.context.directory, &self.context.config, Some(old))
            .map_err(|error| EngineError::Corrupt(error.to_string()))?;
        let tip = stored_tip(&storage)?;
        Ok((tip, storage))
    }
}

impl<T: StorageEngine> Replica for DurableEngine<T> {
    fn applied(&self) -> RecordId {
        self.context.directory.to_raft_id(self.database.load().applied.tip().record)
    }

    fn noop_record(&self) -> CommitRecord {
        self.database.load().applied.empty_record()
    }

    fn apply_next(&self, id: RecordId, record: &CommitRecord) -> Result<(), EngineError> {
        let database = self.database.load();
        database.storage().wait_for_capacity();

        // The leader admits writes based on the free space that this node reports. Unflushed data
        // will use some of that space, so flush early when space is low.
        if database.disk.space().free_bytes() < EXACT_SPACE_CHECK_BYTES {
            database.flush_unless_free(RESERVE_FREE_BYTES_MIN);
        }

        database.apply(id, record)
    }

    fn next_expiry(&self, after: Timestamp) -> Result<Option<Timestamp>, EngineError> {
        self.database.load().next_expiry(after)
    }

    fn persisted(&self) -> Result<RecordId, EngineError> {
        last_flushed_record(self.database.load().storage())
    }

    fn inspect_snapshot(
        &self,
        snapshot: &Path,
        meta_name: &str,
    ) -> Result<(RecordId, Option<Bytes>), EngineError> {
        let storage = T::open_read_only(snapshot, CHECK_MEMORY_MB)
            .map_err(|error| EngineError::Read(error.to_string()))?;
        Ok((stored_tip(&storage)?.record, stored_meta(&storage, meta_name)?))
    }

    fn verify(
        &self,
        snapshot: &Path,
        origin: SnapshotOrigin,
        cancel: &CancellationToken,
    ) -> Result<(), EngineError> {
        let verified = verify::<T>(snapshot, cancel);

        // A snapshot from this node shares its files with the database, which is then corrupt too.
        if let (Err(EngineError::Corrupt(error)), SnapshotOrigin::ThisNode) = (&verified, origin) {
            self.database.load().storage().record_corruption(error);
        }
        verified
    }

    fn min_free_bytes(&self) -> u64 {
        self.context.space.floor_bytes()
    }

    fn free_bytes(&self) -> u64 {
        self.context.space.free_bytes()
    }

    fn release_reserve(&self) {
        let database = self.database.load();
        database.disk.free_disk_space(database.storage());
    }

    fn retained_for_archive(&self) -> Option<RetainedLog> {
        self.context.archive.as_ref().map(|retention| retention.retained())
    }

    fn install(&self, snapshot: &Path) -> Result<(), EngineError> {
        let context = &self.context;
        let directory = &context.directory;
        let old = self.database.load_full();

        // The data directory takes over the snapshot's files, but switches to them only once they
        // have been opened. If they cannot be opened, the old database stays in use.
        let new_path = directory
            .adopt_snapshot(snapshot)
            .map_err(|error| EngineError::Write(error.to_string()))?;
        let (tip, storage) = match self.open_snapshot(&new_path, old.storage()) {
            Ok(opened) => opened,
            Err(error) => {
                directory.discard(&new_path);
                return Err(error);
            }
        };
        directory.switch_to(&new_path).map_err(|error| EngineError::Write(error.to_string()))?;

        // The old database may have served revisions beyond the snapshot's, and reads at those
        // revisions must not be attributed to the new generation.
        let mut new =
            DatabaseGeneration::new(storage, new_path, tip, Arc::clone(&old.log), context);
        new.applied.inherit_revision(old.applied.position().revision);
        self.database.store(Arc::new(new));
        old.remove_when_dropped();
        Ok(())
    }
}
