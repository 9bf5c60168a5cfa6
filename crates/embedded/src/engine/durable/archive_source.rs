//! Exposes the engine's log and checkpoints to the archiver. The log is read through the change
//! feed, as a watcher would read it.
//!
//! A record ID consists of a record number and an *incarnation*, which identifies one run of the
//! log writer. An archive needs incarnations to be unique across all stores that it contains. A
//! standalone node's incarnations are random. A cluster's incarnations are Raft terms, which other
//! clusters use too, so they are combined with the number that identifies the cluster.
//!
//! A record therefore has a *local ID* and an *archive ID*, with the same number. The
//! `ArchiveSource` methods use archive IDs, while the log and the change feed use local IDs and
//! call the incarnation `run` in a cursor. `id_mapper` converts a local ID to an archive ID.
//!
//! A store's *lineage* describes the earlier stores from which its data descends:
//!
//! - `origins` has the names of those stores in an archive.
//! - `continued` is the archive ID of the last record that a restore took from an archive.
//! - `abandoned` is the last record of the history that a point-in-time restore discarded.
//!
//! To *bootstrap* is to create a cluster from existing data. `bootstrap_record` is the last record
//! that the data contained at that time.

use std::{io, sync::Arc};

use arc_swap::ArcSwap;
use bytes::Bytes;
use kvstore_storage::{
    ArchiveRole, ArchiveSource, EngineError, LogCheckpoint, LogRecord, Position, StoreError,
};
use kvstore_types::FeedCursor;
use parking_lot::Mutex;

use super::{
    database::{DatabaseGeneration, EngineContext},
    read_only,
};
use crate::{
    data_dir::identity::{DirectoryOwner, Lineage, cluster_name},
    engine::{ArchiveRoleFn, Engine, WriteAvailability, checkpoint},
    log::{
        archive_retention::{ArchiveProgress, ArchiveRetention},
        change_feed::{ChangeFeed, history::HistoryReader},
        commit_record::CommitRecord,
        wal::{LogOffset, RawWalRecord, RecordId},
    },
    tables::StorageEngine,
};

/// The approximate memory overhead of a record, excluding its headers and values.
const RECORD_OVERHEAD_BYTES: u64 = 128;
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
    bootstrap_record: Option<RecordId>,
    role: ArchiveRoleFn,
    /// The log offsets at which the last read started and ended, each with the ID of the preceding
    /// record. The next read usually starts at one of them.
    offsets: Mutex<Vec<(RecordId, LogOffset)>>,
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
            offsets: Mutex::default(),
        })
    }

    /// Returns the number that identifies the cluster, or `None` on a standalone node.
    fn cluster_number(&self) -> Option<u32> {
        (self.owner == DirectoryOwner::Cluster).then(|| self.feed.end().store)
    }

    /// Returns a function that maps local record IDs to the IDs used in the archive.
    fn id_mapper(&self) -> impl Fn(RecordId) -> RecordId + use<E, T> {
        let cluster = self.cluster_number();
        let last_restored = self.lineage.continued;

        move |id| {
            if let Some(cluster) = cluster {
                return RecordId { incarnation: (u64::from(cluster) << 32) ^ id.incarnation, ..id };
            }

            // The database may know the last restored record by the original store's local ID,
            // which differs from its ID in the archive if that store was a cluster. Use the ID from
            // the archive, which the restore saved.
            match last_restored {
                Some(last_restored) if last_restored.number == id.number => last_restored,
                _ => id,
            }
        }
    }

    /// Returns the offset of the record after `record`, if the last read started or ended there.
    fn cached_offset_after(&self, record: RecordId) -> Option<LogOffset> {
        let offsets = self.offsets.lock();
        offsets.iter().find(|(before, _)| *before == record).map(|(_, offset)| *offset)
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
        let local_id = RecordId { number: end.record, incarnation: end.run };
        (self.id_mapper()(local_id), self.engine.position())
    }

    fn written_bytes(&self) -> u64 {
        self.database.load().log.stats().written_bytes()
    }

    /// Returns the records that an archive may already contain: the last one saved as archived, the
    /// last one at a standalone node's startup, and the last one that was restored.
    fn resume_points(&self) -> Vec<RecordId> {
        let is_standalone = self.cluster_number().is_none();
        let opened_at = is_standalone.then(|| self.id_mapper()(self.feed.opened_at()));
        let saved = self.retention.progress().and_then(|progress| progress.archived);
        [saved, opened_at, self.lineage.continued].into_iter().flatten().collect()
    }

    fn read_after(&self, after: RecordId, bytes_max: u64) -> Result<Vec<LogRecord>, EngineError> {
        let to_archive_id = self.id_mapper();
        let (history, readable) = self.feed.history();
        let end =
            to_archive_id(RecordId { number: readable.end.record, incarnation: readable.end.run });
        if after == end {
            return Ok(Vec::new());
        }
        let has_readable_successor = (readable.after..end.number).contains(&after.number);
        if !has_readable_successor {
            return Err(EngineError::Purged);
        }

        let start_offset = match self.cached_offset_after(after) {
            Some(offset) => offset,
            None => history.offset_after(after.number)?.ok_or(EngineError::Purged)?,
        };

        let mut reader = history.records();
        let mut records = Vec::new();
        let mut bytes = 0;
        let mut last = after;
        let mut offset = start_offset;
        while last.number < end.number {
            // At least one record is returned, however small the limit is.
            if !records.is_empty() && bytes >= bytes_max {
                break;
            }

            let (record, next_offset) =
                match read_successor(&mut *reader, last, offset, &to_archive_id) {
                    Ok(read) => read,
                    Err(error) if records.is_empty() => return Err(error),
                    // Return the records read so far. The next call will report the error.
                    Err(_) => break,
                };

            // All records of one result must belong to the same incarnation.
            let id = to_archive_id(record.id);
            if !records.is_empty() && id.incarnation != last.incarnation {
                break;
            }

            bytes += RECORD_OVERHEAD_BYTES + record.entry_headers.len() as u64 + record.values_len;
            records.push(to_log_record(id, record)?);
            last = id;
            offset = next_offset;
        }

        *self.offsets.lock() = vec![(after, start_offset), (last, offset)];
        Ok(records)
    }

    fn checkpoint(&self) -> Result<LogCheckpoint, StoreError> {
        let checkpoint = checkpoint::create(&*self.engine)?;
        let tip = read_only::tip::<T>(checkpoint.path())
            .map_err(|error| StoreError::Checkpoint(error.to_string()))?;
        let last = self.id_mapper()(tip.record);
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

/// Reads the record at `offset`, and returns it with the offset that follows it. Fails with
/// `Purged` unless that record directly follows the record whose ID in the archive is `last`.
fn read_successor(
    reader: &mut dyn HistoryReader,
    last: RecordId,
    offset: LogOffset,
    to_archive_id: impl Fn(RecordId) -> RecordId,
) -> Result<(RawWalRecord, LogOffset), EngineError> {
    let cursor = FeedCursor {
        record: last.number,
        place: (offset.segment, offset.offset),
        ..FeedCursor::default()
    };
    let mut wants_values = |_: &RawWalRecord| true;
    let (record, next_offset) =
        reader.record_after(&cursor, &mut wants_values)?.ok_or(EngineError::Purged)?;

    // A different history can reuse a record number, so the incarnation must match too.
    let predecessor = RecordId { incarnation: record.predecessor_incarnation, ..last };
    let follows_last = record.id.number == last.number + 1 && to_archive_id(predecessor) == last;
    if !follows_last {
        return Err(EngineError::Purged);
    }
    Ok((record, next_offset))
}

fn to_log_record(
    id: RecordId,
    RawWalRecord { entry_headers: headers, values, .. }: RawWalRecord,
) -> Result<LogRecord, EngineError> {
    let position = CommitRecord::position_from_headers(&headers)?;
    // In a cluster, a log entry that changed no data appears as an empty record without a position.
    if position == Position::default() && CommitRecord::decode_headers(&headers)?.is_empty() {
        return Ok(LogRecord { id, position: None, headers: Bytes::new(), values });
    }
    Ok(LogRecord { id, position: Some(position), headers, values })
}
