//! The engine as the source of an archive: its log, read as a listener does, and its checkpoints.
//!
//! An archive needs runs that no other history has. A single node's are random. A cluster's are terms, so they get the cluster's number.

use std::{io, sync::Arc};

use arc_swap::ArcSwap;
use bytes::Bytes;
use kvstore_storage::{
    ArchiveRole, ArchiveSource, Checkpoint, EngineError, LogRecord, Position, StoreError,
};
use kvstore_types::FeedCursor;
use parking_lot::Mutex;

use super::{
    database::{Database, EngineContext},
    read_only,
};
use crate::{
    checkpoint,
    data_dir::identity::{Lineage, Owner, cluster_name},
    engine::{Engine, RoleOfNode, WriteAvailability},
    log::{
        archive_hold::{ArchiveHold, Note},
        change_feed::ChangeFeed,
        commit_record::CommitRecord,
        wal::{LogOffset, Record, RecordId},
    },
    tables::Tables,
};

/// What a record takes in memory beside its heads and values, about.
const RECORD_BYTES: u64 = 128;

pub(super) struct EngineSource<E, T> {
    /// Before the engine, which holds the data directory until the database is closed.
    database: Arc<ArcSwap<Database<T>>>,
    feed: Arc<ChangeFeed>,
    engine: Arc<E>,
    hold: Arc<ArchiveHold>,
    owner: Owner,
    lineage: Lineage,
    begun_at: Option<RecordId>,
    role: RoleOfNode,
    /// Where the last read began and ended, each with the record before it: the next one begins at either, mostly.
    offsets: Mutex<Vec<(RecordId, LogOffset)>>,
}

impl<E: Engine, T: Tables> EngineSource<E, T> {
    pub(super) fn new(
        engine: &Arc<E>,
        database: &Arc<ArcSwap<Database<T>>>,
        context: &EngineContext,
        role: RoleOfNode,
    ) -> Option<Self> {
        Some(Self {
            database: Arc::clone(database),
            feed: engine.change_feed()?,
            engine: Arc::clone(engine),
            hold: context.archive.clone()?,
            owner: context.directory.owner(),
            lineage: context.directory.lineage().clone(),
            begun_at: context.directory.begun_at(),
            role,
            offsets: Mutex::default(),
        })
    }

    fn cluster(&self) -> Option<u32> {
        (self.owner == Owner::Cluster).then(|| self.feed.end().store)
    }

    /// Gives ids as an archive names them.
    fn naming(&self) -> impl Fn(RecordId) -> RecordId + use<E, T> {
        let (cluster, continued) = (self.cluster(), self.lineage.continued);
        move |id| match (cluster, continued) {
            (Some(cluster), _) => RecordId { run: (u64::from(cluster) << 32) ^ id.run, ..id },
            // Restored tables name it as the store did that made them.
            (None, Some(continued)) if continued.number == id.number => continued,
            (None, _) => id,
        }
    }
}

impl<E: Engine, T: Tables> ArchiveSource for EngineSource<E, T> {
    fn name(&self) -> Option<String> {
        match self.cluster() {
            None => self.engine.identity(),
            Some(number) => (number != 0).then(|| cluster_name(number)),
        }
    }

    fn origins(&self) -> Vec<String> {
        self.lineage.origins.clone()
    }

    fn inherited_until(&self, origin: &str) -> Option<u64> {
        let is = |name: Option<&String>| name.is_some_and(|name| name == origin);
        let restored = self
            .lineage
            .continued
            .filter(|_| is(self.lineage.origins.first()))
            .map(|record| record.number);
        // `cluster init` and `cluster recover` each add one record that the origin never had.
        restored.or(self
            .begun_at
            .filter(|_| is(self.lineage.origins.last()))
            .map(|record| record.number.saturating_sub(1)))
    }

    fn abandoned(&self) -> Option<RecordId> {
        self.lineage.abandoned
    }

    fn role(&self) -> ArchiveRole {
        (self.role)()
    }

    fn end(&self) -> (RecordId, Position) {
        let end = self.feed.end();
        (self.naming()(RecordId { number: end.record, run: end.run }), self.engine.position())
    }

    fn written_bytes(&self) -> u64 {
        self.database.load().log.figures().written_bytes()
    }

    fn resume_points(&self) -> Vec<RecordId> {
        let opened_at = self.cluster().is_none().then(|| self.naming()(self.feed.opened_at()));
        let noted = self.hold.note().and_then(|note| note.archived);
        [noted, opened_at, self.lineage.continued].into_iter().flatten().collect()
    }

    fn read_after(&self, after: RecordId, bytes_max: u64) -> Result<Vec<LogRecord>, EngineError> {
        let (name, (history, readable)) = (self.naming(), self.feed.history());
        let end = name(RecordId { number: readable.end.record, run: readable.end.run });
        if after == end {
            return Ok(Vec::new());
        }
        if after.number >= end.number || after.number < readable.after {
            return Err(EngineError::Purged);
        }
        let known = self
            .offsets
            .lock()
            .iter()
            .find(|(before, _)| *before == after)
            .map(|(_, offset)| *offset);
        let began = known
            .map_or_else(|| history.offset_after(after.number), |known| Ok(Some(known)))?
            .ok_or(EngineError::Purged)?;
        let (mut reader, mut records, mut bytes) = (history.records(), Vec::new(), 0);
        let (mut last, mut offset) = (after, began);
        while last.number < end.number && (records.is_empty() || bytes < bytes_max) {
            let cursor = FeedCursor {
                record: last.number,
                place: (offset.segment, offset.offset),
                ..FeedCursor::default()
            };
            let follows = |record: &Record| {
                record.id.number == last.number + 1
                    && name(RecordId { run: record.predecessor_run, ..last }) == last
            };
            let read = reader.record_after(&cursor, &mut |_| true).map_err(EngineError::from);
            let (record, next) = match read.and_then(|read| {
                read.filter(|(record, _)| follows(record)).ok_or(EngineError::Purged)
            }) {
                Ok(read) => read,
                Err(error) if records.is_empty() => return Err(error),
                // The next call meets it again.
                Err(_) => break,
            };
            let id = name(record.id);
            if !records.is_empty() && id.run != last.run {
                break;
            }
            bytes += RECORD_BYTES + record.heads.len() as u64 + record.values_len;
            records.push(archived(id, record)?);
            (last, offset) = (id, next);
        }
        *self.offsets.lock() = vec![(after, began), (last, offset)];
        Ok(records)
    }

    fn checkpoint(&self) -> Result<(Checkpoint, RecordId, Position), StoreError> {
        checkpoint::check_room(&*self.engine)?;
        let checkpoint = checkpoint::make(&*self.engine)?;
        let tip = read_only::tip::<T>(checkpoint.path())
            .map_err(|error| StoreError::Checkpoint(error.to_string()))?;
        Ok((checkpoint, self.naming()(tip.record), tip.position))
    }

    fn is_short_of_space(&self) -> bool {
        matches!(self.engine.room(), WriteAvailability::Low(_) | WriteAvailability::Full(_))
    }

    fn place(&self) -> Option<String> {
        self.hold.note().map(|note| note.place)
    }

    fn note(&self, place: &str, archived: Option<RecordId>) -> io::Result<()> {
        self.hold.write(Note { place: place.to_owned(), archived })
    }

    fn hold_after(&self, record: u64) {
        self.hold.hold_after(record);
    }
}

fn archived(id: RecordId, Record { heads, values, .. }: Record) -> Result<LogRecord, EngineError> {
    let position = CommitRecord::position_in(&heads)?;
    // A cluster's history gives an empty record without a position for an entry that changed no data.
    if position == Position::default() && CommitRecord::decode_heads(&heads)?.is_empty() {
        return Ok(LogRecord { id, position: None, heads: Bytes::new(), values });
    }
    Ok(LogRecord { id, position: Some(position), heads, values })
}
