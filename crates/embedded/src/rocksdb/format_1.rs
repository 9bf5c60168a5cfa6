//! Migrates a database from data format 1 when it is first opened. The result has the layout that
//! format 2 introduced and that later formats share.
//!
//! Format 1 uses RocksDB's own write-ahead log, which RocksDB replays and deletes when it opens the
//! database. Entries and idempotency records are identical in both formats. The position record
//! differs, and in format 1 the expiry index and the idempotency queue may have empty values.
//!
//! RocksDB's recovery silently drops everything after corruption in its log. This module therefore
//! reads the log first, and fails startup if complete records follow the ones that RocksDB
//! recovers. Nothing on disk is changed before that check.
//!
//! The position record is written last, and its format indicates whether a migration is needed. An
//! interrupted migration is therefore repeated, and the same code handles restored backups.

mod log;
#[cfg(test)]
mod tests;

use std::{
    fs::{self, File},
    io::{self, Seek as _, SeekFrom},
    path::{Path, PathBuf},
};

use kvstore_storage::{EngineError, OpenError, create_private_dir};
use kvstore_types::{IdempotencyRecord, Key};
use rocksdb::{DB, Direction, ErrorKind, IteratorMode, ReadOptions, WriteBatch};

use super::{
    backpressure,
    column_families::{ENTRIES, EXPIRY, IDEMPOTENCY, META, column_family, flush},
    corruption::{CorruptionState, data_file_in_error},
    errors::{open_error, read_error, write_error},
    options::{SharedResources, without_wal},
};
use crate::{
    data_dir::{
        data_directory::DataDirectory,
        format_1_mark,
        identity::DATA_FORMAT,
        open_errors::{file_error, startup_error},
    },
    disk::small_files::write_atomically,
    engine::durable::database::decode_tip,
    limits::RESTORED_REVISIONS_SKIPPED,
    log::{
        commit_record::idempotency_bytes,
        wal::mark::{self, ACCEPT_LOSS_FILE},
    },
    tables::layout::{
        AppliedLogTip, EntryRecord, POSITION_KEY, QUEUE_PREFIX, ValuePlacement, encode_expiry,
        expiry_key, idempotency_record_key, parse_queue_key,
    },
};

const BATCH_BYTES: usize = 1 << 20;

/// The parts of RocksDB's log that recovery does not replay.
#[derive(Default)]
pub(crate) struct LogRemainder {
    /// Describes the acknowledged writes that are missing, if any.
    pub(crate) missing: Option<String>,
    /// Torn writes left by a crash.
    pub(crate) torn: Vec<TornTail>,
}

/// The tail of a log file that is not replayed.
pub(crate) struct TornTail {
    pub(crate) file: PathBuf,
    pub(crate) from: u64,
}

/// Compares a database's log and high-water mark with the last recovered sequence number.
pub(crate) fn inspect_logs(
    database: &Path,
    store: &str,
    recovered: u64,
) -> io::Result<LogRemainder> {
    let mut found = LogRemainder::default();
    if let Some(acknowledged) = format_1_mark::acknowledged_sequence(database, store)
        .filter(|acknowledged| *acknowledged > recovered)
    {
        found.missing = Some(format!(
            "writes up to number {acknowledged} were acknowledged, but the data ends at number \
             {recovered}"
        ));
    }

    for file in log::files(database)? {
        let log::LogFileSummary { last, end, written_until } = log::read(&file, recovered)?;
        if last > recovered {
            let message = format!(
                "{} has complete records up to number {last}, but the log is corrupt after number \
                 {recovered}",
                file.display()
            );
            found.missing.get_or_insert(message);
        }
        if written_until > end {
            found.torn.push(TornTail { file, from: end });
        }
    }

    Ok(found)
}

/// Checks a database's RocksDB log, if it has one, before RocksDB replays and deletes it. Then
/// upgrades the format number, so that older versions reject the directory.
pub(crate) fn prepare(
    database: &Path,
    directory: &DataDirectory,
    resources: &SharedResources,
) -> Result<(), OpenError> {
    let root = directory.root();
    let accepts_loss = mark::accepts_loss(root);
    let unusable =
        |error: io::Error| OpenError::Unusable { path: root.to_owned(), reason: error.to_string() };
    let identity = fs::read_to_string(root.join("IDENTITY")).map_err(unusable)?;
    let upgraded = upgrade_identity(&identity);
    let files = log::files(database).map_err(unusable)?;
    if files.is_empty() && upgraded == identity {
        return Ok(());
    }
    if accepts_loss {
        let quarantined = log_quarantine_dir(directory, database);
        // Create the quarantine directory even if no log files remain, because the migration takes
        // its existence as the sign that writes are missing.
        create_private_dir(&quarantined).map_err(unusable)?;
        for file in &files {
            quarantine_tail(file, 0, &quarantined).map_err(unusable)?;
        }
        tracing::error!(kept = %quarantined.display(), "truncated the log at the corrupt record \
            because data loss was accepted; a copy of the entire log has been quarantined");
    } else if database.join("CURRENT").exists() {
        for TornTail { file, from } in check(database, directory, resources, files)? {
            let quarantined =
                quarantine_tail(&file, from, &log_quarantine_dir(directory, database))
                    .map_err(unusable)?;
            tracing::warn!(file = %file.display(), offset = from, kept = %quarantined.display(),
                "the log ended in a torn write, which is expected after a crash during an \
                 unacknowledged write; the torn write has been quarantined");
        }
    }

    if upgraded != identity {
        write_atomically(&root.join("IDENTITY"), &upgraded).map_err(unusable)?;
    }
    if accepts_loss { untrack_missing_logs(database, resources) } else { Ok(()) }
}

/// Returns the identity file with its format number upgraded from 1 to the current format.
fn upgrade_identity(identity: &str) -> String {
    let is_format_1_line = |line: &str| {
        line.strip_prefix("kvstore format ").is_some_and(|format| format.trim() == "1")
    };
    let upgrade = |line| {
        if is_format_1_line(line) {
            format!("kvstore format {DATA_FORMAT}\n")
        } else {
            format!("{line}\n")
        }
    };
    if identity.lines().any(is_format_1_line) {
        identity.lines().map(upgrade).collect()
    } else {
        identity.to_owned()
    }
}

/// Fails if acknowledged writes are missing. Otherwise returns the torn tails that replay will
/// skip.
fn check(
    database: &Path,
    directory: &DataDirectory,
    resources: &SharedResources,
    files: Vec<PathBuf>,
) -> Result<Vec<TornTail>, OpenError> {
    let missing_writes_error = |detail: &str| {
        Err(OpenError::Incomplete(format!(
            "acknowledged writes are missing from {}: {detail}. Nothing was changed. If its *.log \
             files were deleted, emptied or replaced, put the originals back. Otherwise, restore \
             a backup. To start without the missing writes, create the empty file {} and restart",
            database.display(),
            directory.root().join(ACCEPT_LOSS_FILE).display()
        )))
    };
    let recovered = match DB::open_cf_descriptors_read_only(
        &resources.options,
        database,
        resources.column_family_descriptors(),
        false,
    ) {
        Ok(db) => db.latest_sequence_number(),
        // With a corrupt SST file, it is unknown what RocksDB recovers, so preserve all logs. The
        // store will be read-only.
        Err(error)
            if error.kind() == ErrorKind::Corruption
                && data_file_in_error(error.as_ref()).is_some() =>
        {
            return Ok(files.into_iter().map(|file| TornTail { file, from: 0 }).collect());
        }
        // RocksDB's manifest tracks the required log files and their lengths.
        Err(error) if error.kind() == ErrorKind::Corruption && error.as_ref().contains("WAL") => {
            return missing_writes_error(error.as_ref());
        }
        Err(error) => return Err(open_error(error)),
    };
    let unreadable =
        |error: io::Error| file_error(format_args!("the log in {}", database.display()), &error);
    let found = inspect_logs(database, directory.identity(), recovered).map_err(unreadable)?;
    found.missing.map_or(Ok(found.torn), |missing| missing_writes_error(&missing))
}

/// Opens and closes a database without verifying the log files tracked in its manifest. Afterward,
/// the database no longer requires those files.
fn untrack_missing_logs(database: &Path, resources: &SharedResources) -> Result<(), OpenError> {
    let mut options = resources.options.clone();
    options.set_track_and_verify_wals_in_manifest(false);
    match DB::open_cf_descriptors(&options, database, resources.column_family_descriptors()) {
        // A corrupt SST file is handled when the database is opened normally.
        Err(error) if data_file_in_error(error.as_ref()).is_none() => Err(open_error(error)),
        _ => Ok(()),
    }
}

/// Returns the quarantine directory for the parts of the log that are not replayed.
fn log_quarantine_dir(directory: &DataDirectory, database: &Path) -> PathBuf {
    directory.quarantine_dir().join(database.file_name().unwrap_or_default())
}

/// Copies the tail of a log file to the directory `to`.
fn quarantine_tail(file: &Path, from: u64, to: &Path) -> io::Result<PathBuf> {
    create_private_dir(to)?;
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    // An existing file with this name comes from an interrupted startup and holds at most the same
    // data, so it is safe to overwrite.
    let quarantined = to.join(format!("{name}-from-{from}"));
    let (mut source, mut copy) = (File::open(file)?, File::create(&quarantined)?);
    source.seek(SeekFrom::Start(from))?;
    io::copy(&mut source, &mut copy)?;
    copy.sync_all()?;
    for dir in to.ancestors().take(3) {
        File::open(dir)?.sync_all()?;
    }
    Ok(quarantined)
}

/// Returns whether a database uses format 1.
pub(crate) fn is_format_1(db: &DB) -> Result<bool, EngineError> {
    Ok(db
        .get_cf(column_family(db, META)?, POSITION_KEY)
        .map_err(read_error)?
        .is_some_and(|position| AppliedLogTip::is_format_1(&position)))
}

/// Migrates a database to format 2. Does nothing if it already has that format, or if it has a
/// corrupt SST file and is therefore read-only.
pub(crate) fn convert(
    db: &DB,
    path: &Path,
    directory: &DataDirectory,
    resources: &SharedResources,
    corruption: &CorruptionState,
) -> Result<(), OpenError> {
    // If the position is unreadable, the next code that needs it reports the error.
    if corruption.description().is_some() || !is_format_1(db).unwrap_or_default() {
        return Ok(());
    }
    match (Format1Migration { db, resources, corruption })
        .run(log_quarantine_dir(directory, path).exists())
    {
        Err(EngineError::Corrupt(_)) if corruption.description().is_some() => Ok(()),
        converted => converted.map_err(startup_error),
    }
}

type KeyAndValue = (Box<[u8]>, Box<[u8]>);

struct Format1Migration<'a> {
    db: &'a DB,
    resources: &'a SharedResources,
    corruption: &'a CorruptionState,
}

impl Format1Migration<'_> {
    fn run(&self, has_lost_writes: bool) -> Result<(), EngineError> {
        let mut tip = decode_tip(
            self.db
                .get_cf(column_family(self.db, META)?, POSITION_KEY)
                .map_err(read_error)?
                .as_deref(),
        )?;
        tracing::info!(
            last_revision = tip.position.revision.0,
            "converting the data from format 1 to format {DATA_FORMAT}; to downgrade later, you \
             will need a backup from before the conversion"
        );
        self.migrate_expiry_index()?;
        tip.idempotency_bytes = self.migrate_idempotency_queue()?;
        if has_lost_writes {
            // The revisions of the missing writes must not be reused.
            tip.position.revision.0 =
                tip.position.revision.0.saturating_add(RESTORED_REVISIONS_SKIPPED);
        }
        let mut write = WriteBatch::default();
        write.put_cf(column_family(self.db, META)?, POSITION_KEY, tip.encode());
        self.put(&mut write)?;
        // The flush is atomic, so the position becomes durable only together with all earlier
        // writes.
        flush(self.db, true)
    }

    /// Rewrites the expiry index record of each entry that has a TTL, so that the record says
    /// whether the value is stored inline or out of line.
    fn migrate_expiry_index(&self) -> Result<(), EngineError> {
        let expiry = column_family(self.db, EXPIRY)?;
        if self.records(EXPIRY, IteratorMode::Start)?.next().is_none() {
            return Ok(());
        }
        let mut write = WriteBatch::default();
        // Iterate in entry order, because looking up the entry for each index record would cause
        // random disk reads.
        for entry in self.records(ENTRIES, IteratorMode::Start)? {
            let (key, stored) = entry?;
            let header = EntryRecord::decode(&stored)?.header;
            if let Some(at) = header.expires_at {
                let key = Key::from_bytes(&key)
                    .map_err(|error| EngineError::Corrupt(error.to_string()))?;
                write.put_cf(
                    expiry,
                    expiry_key(&key, header.revision, at),
                    encode_expiry(ValuePlacement::of(header.value_len)),
                );
                self.put_if_large(&mut write)?;
            }
        }
        self.put(&mut write)
    }

    /// Adds each idempotency record's size to its queue entry, and returns the total size.
    fn migrate_idempotency_queue(&self) -> Result<u64, EngineError> {
        let requests = column_family(self.db, IDEMPOTENCY)?;
        let (mut write, mut bytes) = (WriteBatch::default(), 0);
        for queued in
            self.records(IDEMPOTENCY, IteratorMode::From(&[QUEUE_PREFIX], Direction::Forward))?
        {
            let (queued, _) = queued?;
            let corrupt = || EngineError::Corrupt("the queue of idempotency records".into());
            let (stamp, key) = queued.get(1..).and_then(parse_queue_key).ok_or_else(corrupt)?;
            match self
                .db
                .get_cf(requests, idempotency_record_key(key))
                .map_err(|error| self.read_error(error))?
            {
                Some(stored) if IdempotencyRecord::decode(&stored)?.stamp == stamp => {
                    let size = idempotency_bytes(key, stored.len());
                    bytes += u64::from(size);
                    write.put_cf(requests, &queued, size.to_le_bytes());
                }
                // This queue entry is stale. Its record expired, and reusing the idempotency key
                // created a new record with its own queue entry.
                _ => write.delete_cf(requests, &queued),
            }
            self.put_if_large(&mut write)?;
        }
        self.put(&mut write)?;
        Ok(bytes)
    }

    fn records(
        &self,
        name: &'static str,
        from: IteratorMode<'_>,
    ) -> Result<impl Iterator<Item = Result<KeyAndValue, EngineError>>, EngineError> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        options.set_readahead_size(2 << 20);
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

    fn put_if_large(&self, write: &mut WriteBatch) -> Result<(), EngineError> {
        if write.size_in_bytes() < BATCH_BYTES { Ok(()) } else { self.put(write) }
    }

    fn put(&self, write: &mut WriteBatch) -> Result<(), EngineError> {
        backpressure::wait_for_capacity(&self.resources.write_buffers, self.db);
        self.db.write_opt(std::mem::take(write), &without_wal()).map_err(write_error)
    }
}
