//! The engine as a replica: its records come from the log of a cluster, and its contents may come from another node.

use std::{path::Path, sync::Arc};

use bytes::Bytes;
use kvstore_storage::EngineError;
use kvstore_types::Timestamp;
use rocksdb::{IteratorMode, ReadOptions};

use super::{RocksEngine, database::flush, recover, write_back::WhenFull};
use crate::{
    cluster::Replica,
    log::{commit_record::CommitRecord, wal::RecordId},
    rocksdb::{
        backpressure,
        errors::read_error,
        layout::{EXPIRY, parse_expiry_key},
        read_only,
    },
    state::State as _,
};

impl RocksEngine {
    /// The id of these data.
    pub(crate) fn id(&self) -> &str {
        self.directory.identity()
    }

    /// Has a cluster begin with these data, under an id, once they are opened again.
    pub(crate) fn begin_cluster(&self, id: &str) -> Result<(), EngineError> {
        let database = self.database.load();
        database.write_back(WhenFull::Fail)?;
        flush(&database.db, true)?;
        self.directory.begin_cluster(id, database.tip().record).map_err(|error| EngineError::Write(error.to_string()))
    }
}

impl Replica for RocksEngine {
    fn applied(&self) -> RecordId {
        self.directory.as_entry(self.database.load().tip().record)
    }

    fn unchanged(&self) -> CommitRecord {
        let tip = self.database.load().tip();
        CommitRecord { position: tip.position, request_bytes: tip.request_bytes, ..CommitRecord::default() }
    }

    fn apply_next(&self, id: RecordId, record: &CommitRecord) -> Result<(), EngineError> {
        let database = self.database.load();
        backpressure::wait_for_room(&self.shared.write_buffers, &database.db);
        database.compaction_debt.wait(&database.db);
        database.apply(id, record)
    }

    fn next_expiry(&self, after: Timestamp) -> Result<Option<Timestamp>, EngineError> {
        let database = self.database.load();
        database.write_back(WhenFull::Wait)?;
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(after.next().as_micros().to_be_bytes().to_vec());
        let next = database.db.iterator_cf_opt(database.family(EXPIRY)?, options, IteratorMode::Start).next();
        next.map(|indexed| Ok(parse_expiry_key(&indexed.map_err(read_error)?.0)?.0)).transpose()
    }

    fn persisted(&self) -> Result<RecordId, EngineError> {
        self.database.load().persisted()
    }

    fn look_into(&self, copy: &Path, name: &str) -> Result<(RecordId, Option<Bytes>), EngineError> {
        read_only::look_into(copy, name).map_err(|error| EngineError::Read(error.to_string()))
    }

    fn install(&self, copy: &Path) -> Result<(), EngineError> {
        let next = self.directory.take_over(copy).map_err(|error| EngineError::Write(error.to_string()))?;
        let log = Arc::clone(&self.database.load().log);
        let database = recover::open_tables(&next, &self.directory, &self.shared, |_| Ok(log)).map_err(|error| {
            self.directory.discard(&next);
            EngineError::Damaged(error.to_string())
        })?;
        let before = self.directory.current();
        self.directory.switch_to(&next).map_err(|error| EngineError::Write(error.to_string()))?;
        self.database.swap(Arc::new(database)).remove_when_dropped(before);
        Ok(())
    }
}
