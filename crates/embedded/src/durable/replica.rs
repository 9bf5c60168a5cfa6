//! The engine as a replica: its records come from the log of a cluster, and its contents may come from another node.

use std::{path::Path, sync::Arc};

use bytes::Bytes;
use kvstore_storage::EngineError;
use kvstore_types::Timestamp;
use tokio_util::sync::CancellationToken;

use super::{
    DurableEngine,
    database::{Database, stored_meta, stored_tip},
    verify::verify,
    write_back::WhenFull,
};
use crate::{
    limits::CHECK_MEMORY_MB,
    log::{archive_hold::HeldLog, commit_record::CommitRecord, wal::RecordId},
    replica::{CopyOrigin, Replica},
    state::State as _,
    tables::Tables,
};

impl<T: Tables> DurableEngine<T> {
    pub fn id(&self) -> &str {
        self.context.directory.identity()
    }

    /// Has a cluster begin with these data, under an id, once they are opened again. `origin`: their name in an archive until now.
    pub fn begin_cluster(&self, id: &str, origin: &str) -> Result<(), EngineError> {
        let database = self.database.load();
        database.write_back(WhenFull::Fail)?;
        database.tables.flush(true)?;
        self.context
            .directory
            .begin_cluster(id, origin, database.tip().record)
            .map_err(|error| EngineError::Write(error.to_string()))
    }
}

impl<T: Tables> Replica for DurableEngine<T> {
    fn applied(&self) -> RecordId {
        self.context.directory.as_entry(self.database.load().tip().record)
    }

    fn unchanged(&self) -> CommitRecord {
        self.database.load().empty_record()
    }

    fn apply_next(&self, id: RecordId, record: &CommitRecord) -> Result<(), EngineError> {
        let database = self.database.load();
        database.tables.wait_for_room();
        database.apply(id, record)
    }

    fn next_expiry(&self, after: Timestamp) -> Result<Option<Timestamp>, EngineError> {
        self.database.load().next_expiry(after)
    }

    fn persisted(&self) -> Result<RecordId, EngineError> {
        self.database.load().persisted()
    }

    fn look_into(&self, copy: &Path, name: &str) -> Result<(RecordId, Option<Bytes>), EngineError> {
        let tables = T::open_read_only(copy, CHECK_MEMORY_MB)
            .map_err(|error| EngineError::Read(error.to_string()))?;
        Ok((stored_tip(&tables)?.record, stored_meta(&tables, name)?))
    }

    fn verify(
        &self,
        copy: &Path,
        origin: CopyOrigin,
        cancel: &CancellationToken,
    ) -> Result<(), EngineError> {
        let verified = verify::<T>(copy, cancel);
        if let (Err(EngineError::Damaged(error)), CopyOrigin::ThisNode) = (&verified, origin) {
            self.database.load().tables.note_damage(error);
        }
        verified
    }

    fn floor_bytes(&self) -> u64 {
        self.space.floor_bytes()
    }

    fn held_for_archive(&self) -> Option<HeldLog> {
        self.context.archive.as_ref().map(|hold| hold.held())
    }

    fn install(&self, copy: &Path) -> Result<(), EngineError> {
        let (context, old) = (&self.context, self.database.load_full());
        let directory = &context.directory;
        let next =
            directory.take_over(copy).map_err(|error| EngineError::Write(error.to_string()))?;
        let opened = T::open(&next, directory, &context.config, Some(&old.tables))
            .map_err(|error| EngineError::Damaged(error.to_string()));
        let (tip, tables) = opened
            .and_then(|tables| Ok((stored_tip(&tables)?, tables)))
            .inspect_err(|_| directory.discard(&next))?;
        directory.switch_to(&next).map_err(|error| EngineError::Write(error.to_string()))?;
        self.database.store(Arc::new(Database::new(
            tables,
            next,
            tip,
            Arc::clone(&old.log),
            context,
        )));
        old.remove_when_dropped();
        Ok(())
    }
}
