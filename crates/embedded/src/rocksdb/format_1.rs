//! Migration of databases of format 1 to format 2, by the start that first opens them.
//!
//! In format 1 RocksDB has a log of its own, which it replays and drops as it opens the database. Entries and idempotency records are
//! the same in both formats. What differs is the index by expiry and the queue of idempotency records, where values may be empty, and the
//! position.
//!
//! RocksDB's recovery leaves out whatever follows damage in its log, without an error. So the log is read here first, and a start is
//! refused where whole records follow those that RocksDB recovers. Until then nothing is changed on disk.
//!
//! The position is written last, and its format says whether there is anything to do. So a migration that was cut short is done again,
//! and the same code opens backups.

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
    column_families::{ENTRIES, EXPIRY, META, REQUESTS, column_family, flush},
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
    durable::database::decode_tip,
    limits::RESTORED_REVISIONS_SKIPPED,
    log::{
        commit_record::request_bytes,
        wal::mark::{self, ACCEPT_LOSS_FILE},
    },
    storage_engine::layout::{
        EntryRecord, POSITION_KEY, Placement, QUEUE_PREFIX, Tip, encode_expiry, expiry_key,
        parse_queue_key, record_key,
    },
};

const BATCH_BYTES: usize = 1 << 20;

/// What RocksDB's log holds beside the writes that are recovered from it.
#[derive(Default)]
pub(crate) struct LogRemainder {
    /// Which acknowledged writes are missing, if any are.
    pub(crate) missing: Option<String>,
    /// Writes that a crash cut off.
    pub(crate) torn: Vec<TornTail>,
}

/// The end of a log file that is not replayed.
pub(crate) struct TornTail {
    pub(crate) file: PathBuf,
    pub(crate) from: u64,
}

/// Compares the log and the mark of a database with the last sequence number that was recovered.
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
            "writes up to number {acknowledged} were acknowledged, and the data end at number {recovered}"
        ));
    }
    for file in log::files(database)? {
        let log::LogFileSummary { last, end, written_until } = log::read(&file, recovered)?;
        if last > recovered {
            let message = format!(
                "{} has whole records up to number {last}, and the log is damaged after number {recovered}",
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

/// Checks the log of a database before RocksDB replays and drops it, if it has one. After that, earlier versions refuse the directory.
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
        // Also where no log file is left: it tells the migration that writes are missing.
        create_private_dir(&quarantined).map_err(unusable)?;
        for file in &files {
            quarantine_tail(file, 0, &quarantined).map_err(unusable)?;
        }
        tracing::error!(kept = %quarantined.display(), "the log was cut where it was damaged, as the operator accepted; a copy of all of it is set aside");
    } else if database.join("CURRENT").exists() {
        for TornTail { file, from } in check(database, directory, resources, files)? {
            let quarantined =
                quarantine_tail(&file, from, &log_quarantine_dir(directory, database))
                    .map_err(unusable)?;
            tracing::warn!(file = %file.display(), offset = from, kept = %quarantined.display(),
                "the log ended in a write that was cut off, as a crash leaves it before it is acknowledged; it is set aside");
        }
    }
    if upgraded != identity {
        write_atomically(&root.join("IDENTITY"), &upgraded).map_err(unusable)?;
    }
    if accepts_loss { untrack_missing_logs(database, resources) } else { Ok(()) }
}

/// An identity with the present format.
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

/// Refuses a database where acknowledged writes are missing. Gives what a replay leaves out.
fn check(
    database: &Path,
    directory: &DataDirectory,
    resources: &SharedResources,
    files: Vec<PathBuf>,
) -> Result<Vec<TornTail>, OpenError> {
    let missing_writes_error = |detail: &str| {
        Err(OpenError::Incomplete(format!(
            "acknowledged writes are missing from {}: {detail}. Nothing was changed. If its *.log files were deleted, emptied or replaced, put \
             them back; else restore a backup. To serve without the missing writes, make an empty file {} and start again",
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
        // What it recovers can't be told. The data will only be read.
        Err(error)
            if error.kind() == ErrorKind::Corruption
                && data_file_in_error(error.as_ref()).is_some() =>
        {
            return Ok(files.into_iter().map(|file| TornTail { file, from: 0 }).collect());
        }
        // RocksDB notes which log files it needs, and how long they are.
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

/// Opens and closes a database without a look at its notes of log files: after that it needs none of them.
fn untrack_missing_logs(database: &Path, resources: &SharedResources) -> Result<(), OpenError> {
    let mut options = resources.options.clone();
    options.set_track_and_verify_wals_in_manifest(false);
    match DB::open_cf_descriptors(&options, database, resources.column_family_descriptors()) {
        // The opening that follows knows what to do with a damaged table.
        Err(error) if data_file_in_error(error.as_ref()).is_none() => Err(open_error(error)),
        _ => Ok(()),
    }
}

/// Where parts of the log are kept that are not replayed.
fn log_quarantine_dir(directory: &DataDirectory, database: &Path) -> PathBuf {
    directory.quarantine_dir().join(database.file_name().unwrap_or_default())
}

/// Copies the end of a log file.
fn quarantine_tail(file: &Path, from: u64, to: &Path) -> io::Result<PathBuf> {
    create_private_dir(to)?;
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    // One of this name is from a start that was cut short, and has the same contents or fewer.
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

/// Whether a database has format 1.
pub(crate) fn is_format_1(db: &DB) -> Result<bool, EngineError> {
    Ok(db
        .get_cf(column_family(db, META)?, POSITION_KEY)
        .map_err(read_error)?
        .is_some_and(|position| Tip::is_format_1(&position)))
}

/// Brings a database to format 2. One that has it already is left as it is, and so is one with a damaged table: its data are only read.
pub(crate) fn convert(
    db: &DB,
    path: &Path,
    directory: &DataDirectory,
    resources: &SharedResources,
    corruption: &CorruptionState,
) -> Result<(), OpenError> {
    // A position that can't be read is an error of whoever needs it next.
    if corruption.description().is_some() || !is_format_1(db).unwrap_or_default() {
        return Ok(());
    }
    match (Migration { db, resources, corruption })
        .run(log_quarantine_dir(directory, path).exists())
    {
        Err(EngineError::Corrupt(_)) if corruption.description().is_some() => Ok(()),
        converted => converted.map_err(startup_error),
    }
}

type KeyAndValue = (Box<[u8]>, Box<[u8]>);

struct Migration<'a> {
    db: &'a DB,
    resources: &'a SharedResources,
    corruption: &'a CorruptionState,
}

impl Migration<'_> {
    fn run(&self, has_lost_writes: bool) -> Result<(), EngineError> {
        let mut tip = decode_tip(
            self.db
                .get_cf(column_family(self.db, META)?, POSITION_KEY)
                .map_err(read_error)?
                .as_deref(),
        )?;
        tracing::info!(
            last_revision = tip.position.revision.0,
            "the data have format 1 and are converted to format {DATA_FORMAT}; the only way back is a backup from before"
        );
        self.migrate_expiry_index()?;
        tip.request_bytes = self.requests()?;
        if has_lost_writes {
            // The revisions of writes that are missing must not be given again.
            tip.position.revision.0 =
                tip.position.revision.0.saturating_add(RESTORED_REVISIONS_SKIPPED);
        }
        let mut write = WriteBatch::default();
        write.put_cf(column_family(self.db, META)?, POSITION_KEY, tip.encode());
        self.put(&mut write)?;
        // All families together: the position is in tables only if all that was written before it is.
        flush(self.db, true)
    }

    /// Writes for each entry that expires where its value lies.
    fn migrate_expiry_index(&self) -> Result<(), EngineError> {
        let expiry = column_family(self.db, EXPIRY)?;
        if self.records(EXPIRY, IteratorMode::Start)?.next().is_none() {
            return Ok(());
        }
        let mut write = WriteBatch::default();
        // In the order of the entries: a look-up for each record of the index would read them from all over the disk.
        for entry in self.records(ENTRIES, IteratorMode::Start)? {
            let (key, stored) = entry?;
            let header = EntryRecord::decode(&stored)?.header;
            if let Some(at) = header.expires_at {
                let key = Key::from_bytes(&key)
                    .map_err(|error| EngineError::Corrupt(error.to_string()))?;
                write.put_cf(
                    expiry,
                    expiry_key(&key, header.revision, at),
                    encode_expiry(Placement::of(header.value_len)),
                );
                self.put_if_large(&mut write)?;
            }
        }
        self.put(&mut write)
    }

    /// Writes for each idempotency record in the queue how many bytes it takes. Gives their sum.
    fn requests(&self) -> Result<u64, EngineError> {
        let requests = column_family(self.db, REQUESTS)?;
        let (mut write, mut bytes) = (WriteBatch::default(), 0);
        for queued in
            self.records(REQUESTS, IteratorMode::From(&[QUEUE_PREFIX], Direction::Forward))?
        {
            let (queued, _) = queued?;
            let corrupt = || EngineError::Corrupt("the queue of idempotency records".into());
            let (stamp, key) = queued.get(1..).and_then(parse_queue_key).ok_or_else(corrupt)?;
            match self
                .db
                .get_cf(requests, record_key(key))
                .map_err(|error| self.read_error(error))?
            {
                Some(stored) if IdempotencyRecord::decode(&stored)?.stamp == stamp => {
                    let size = request_bytes(key, stored.len());
                    bytes += u64::from(size);
                    write.put_cf(requests, &queued, size.to_le_bytes());
                }
                // The key was used again after its record had ended, and is queued a second time for the later one.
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

    /// Notes a damaged table: the data are served without a migration then, and only read.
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
