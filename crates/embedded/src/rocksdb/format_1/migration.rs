//! Converts a database from data format 1 to format 2 by rewriting the records that differ:
//!
//! - A record of the expiry index gains the placement of the entry's value.
//! - An entry of the *idempotency queue*, which lists the idempotency records by timestamp, gains
//!   the size of its record.
//! - The [tip](crate::tables::applied_tip::AppliedLogTip) gains the total of those sizes. The tip
//!   is stored under `POSITION_KEY`, and is written last.

use kvstore_storage::{EngineError, Position};
use kvstore_types::{IdempotencyRecord, Key};
use rocksdb::{DB, Direction, ErrorKind, IteratorMode, ReadOptions, WriteBatch};

use crate::{
    data_dir::format::DATA_FORMAT,
    limits::RESTORED_REVISIONS_SKIPPED,
    log::commit_record::idempotency_bytes,
    rocksdb::{
        backpressure,
        column_families::{ENTRIES, EXPIRY, IDEMPOTENCY, META, column_family, flush_and_wait},
        corruption::CorruptionState,
        errors::{read_error, write_error},
        options::{SharedResources, without_wal},
    },
    tables::{
        entry_record::{EntryRecord, ValuePlacement},
        layout::{
            POSITION_KEY, QUEUE_PREFIX, encode_expiry, expiry_key, idempotency_record_key,
            parse_queue_key,
        },
        stored_meta::decode_tip,
    },
};

const BATCH_BYTES: usize = 1 << 20;
const READAHEAD_BYTES: usize = 2 << 20;

type KeyAndValue = (Box<[u8]>, Box<[u8]>);

pub(super) struct Format1Migration<'a> {
    pub(super) db: &'a DB,
    pub(super) resources: &'a SharedResources,
    pub(super) corruption: &'a CorruptionState,
    /// Whether a part of RocksDB's log was quarantined instead of being replayed.
    pub(super) has_lost_writes: bool,
}

impl Format1Migration<'_> {
    /// Returns the position at which the data ends.
    pub(super) fn run(&self) -> Result<Position, EngineError> {
        let meta = column_family(self.db, META)?;
        let stored_tip = self.db.get_cf(meta, POSITION_KEY).map_err(read_error)?;
        let mut tip = decode_tip(stored_tip.as_deref())?;
        tracing::info!(
            last_revision = tip.position.revision.0,
            "converting the data from format 1 to format {DATA_FORMAT}; to downgrade later, you \
             will need a backup from before the conversion"
        );

        self.migrate_expiry_index()?;
        tip.idempotency_bytes = self.migrate_idempotency_queue()?;
        if self.has_lost_writes {
            // The revisions of the missing writes must not be reused.
            tip.position.revision.0 =
                tip.position.revision.0.saturating_add(RESTORED_REVISIONS_SKIPPED);
        }

        let mut batch = WriteBatch::default();
        batch.put_cf(meta, POSITION_KEY, tip.encode());
        self.write(&mut batch)?;

        // The migration bypasses RocksDB's log, so only a flush makes its writes durable. The flush
        // is atomic, so the new tip becomes durable only together with all earlier writes.
        flush_and_wait(self.db)?;
        Ok(tip.position)
    }

    /// Rewrites the expiry index record of each entry that has a TTL, so that the record says
    /// whether the value is stored inline or out of line.
    fn migrate_expiry_index(&self) -> Result<(), EngineError> {
        let expiry = column_family(self.db, EXPIRY)?;
        let has_expiring_entries = self.records(EXPIRY, IteratorMode::Start)?.next().is_some();
        if !has_expiring_entries {
            return Ok(());
        }

        // Iterate in entry order, because looking up the entry for each index record would cause
        // random disk reads.
        let mut batch = WriteBatch::default();
        for entry in self.records(ENTRIES, IteratorMode::Start)? {
            let (key, stored) = entry?;
            let header = EntryRecord::decode(&stored)?.header;
            let Some(at) = header.expires_at else { continue };

            let key =
                Key::from_bytes(&key).map_err(|error| EngineError::Corrupt(error.to_string()))?;
            let placement = ValuePlacement::of(header.value_len);
            batch.put_cf(expiry, expiry_key(&key, header.revision, at), encode_expiry(placement));
            self.write_if_large(&mut batch)?;
        }

        self.write(&mut batch)
    }

    /// Adds each idempotency record's size to its queue entry, and returns the total size.
    fn migrate_idempotency_queue(&self) -> Result<u64, EngineError> {
        let family = column_family(self.db, IDEMPOTENCY)?;
        let queue_start = IteratorMode::From(&[QUEUE_PREFIX], Direction::Forward);
        let mut batch = WriteBatch::default();
        let mut total_bytes = 0;

        for queued in self.records(IDEMPOTENCY, queue_start)? {
            let (queue_key, _) = queued?;
            let unprefixed_key = queue_key.split_first().map(|(_prefix, unprefixed)| unprefixed);
            let Some((stamp, key)) = unprefixed_key.and_then(parse_queue_key) else {
                return Err(EngineError::Corrupt("the queue of idempotency records".into()));
            };

            let stored = self.db.get_cf(family, idempotency_record_key(key));
            match stored.map_err(|error| self.read_error(error))? {
                Some(stored) if IdempotencyRecord::decode(&stored)?.stamp == stamp => {
                    let size = idempotency_bytes(key, stored.len());
                    total_bytes += u64::from(size);
                    batch.put_cf(family, &queue_key, size.to_le_bytes());
                }
                // This queue entry is stale. Its record expired, and reusing the idempotency key
                // created a new record with its own queue entry.
                _ => batch.delete_cf(family, &queue_key),
            }
            self.write_if_large(&mut batch)?;
        }

        self.write(&mut batch)?;
        Ok(total_bytes)
    }

    fn records(
        &self,
        name: &'static str,
        from: IteratorMode<'_>,
    ) -> Result<impl Iterator<Item = Result<KeyAndValue, EngineError>>, EngineError> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        options.set_readahead_size(READAHEAD_BYTES);

        let records = self.db.iterator_cf_opt(column_family(self.db, name)?, options, from);
        Ok(records.map(|record| record.map_err(|error| self.read_error(error))))
    }

    /// Records any corruption before converting the error. A corrupt database is served read-only
    /// without being migrated.
    fn read_error(&self, error: rocksdb::Error) -> EngineError {
        if error.kind() == ErrorKind::Corruption {
            self.corruption.record(&error);
        }
        read_error(error)
    }

    fn write_if_large(&self, batch: &mut WriteBatch) -> Result<(), EngineError> {
        if batch.size_in_bytes() < BATCH_BYTES { Ok(()) } else { self.write(batch) }
    }

    /// Writes the batch and leaves it empty.
    fn write(&self, batch: &mut WriteBatch) -> Result<(), EngineError> {
        backpressure::wait_for_capacity(&self.resources.write_buffers, self.db);
        self.db.write_opt(std::mem::take(batch), &without_wal()).map_err(write_error)
    }
}
