//! Writes format 1 databases the way older versions did, and checks how the engine opens them.

use std::{
    fs::{self, OpenOptions},
    path::{Path, PathBuf},
};

use kvstore_storage::{CheckFinding, CheckObserver, CheckProgress, MemoryPlan, OpenError};
use kvstore_types::{
    Header, IdempotencyKey, IdempotencyRecord, Projection, RequestHash, Revision, Timestamp, Value,
    encoding::Writer as _,
};
use rocksdb::{DB, WriteBatch, WriteOptions};
use tempfile::TempDir;

use crate::{
    config::EmbeddedConfig,
    engine::Engine as _,
    limits::RESTORED_REVISIONS_SKIPPED,
    log::applied_state::AppliedState as _,
    read_tier::ReadTier,
    rocksdb::{
        RocksEngine, check_embedded,
        column_families::{ENTRIES, EXPIRY, IDEMPOTENCY, META, VALUES, column_family},
        format_1::log,
        options::{SharedResources, sst_files::SstFileOptions},
    },
    tables::{
        entry_record::EntryRecord,
        layout::{POSITION_KEY, expiry_key, idempotency_record_key, queue_key, value_key},
    },
};

pub(super) const START: Timestamp = Timestamp::from_micros(1_795_000_000_000_000);
pub(super) const ID: &str = "id 1f\n";

pub(super) fn key(number: u64) -> kvstore_types::Key {
    kvstore_types::Key::new(&format!("key-{number:04}")).expect("a key")
}

/// Every third value is large enough to be stored out of line.
fn value(number: u64) -> Vec<u8> {
    number.to_string().into_bytes().repeat(if number.is_multiple_of(3) { 5_000 } else { 10 })
}

pub(super) fn header(number: u64) -> Header {
    let at = START.plus_seconds(number);
    let expires_at = number.is_multiple_of(2).then(|| at.plus_seconds(1_000_000));
    Header {
        version: 1,
        revision: Revision(number),
        created_at: at,
        updated_at: at,
        expires_at,
        value_len: value(number).len() as u64,
    }
}

/// A format 1 store that is open for writing.
pub(super) struct Format1Writer {
    pub(super) dir: TempDir,
    pub(super) db: DB,
    pub(super) writes: u64,
}

impl Format1Writer {
    pub(super) fn new(writes: u64) -> Self {
        let dir = TempDir::new().expect("a directory");
        fs::write(dir.path().join("IDENTITY"), format!("kvstore format 1\n{ID}")).expect("written");
        fs::write(dir.path().join("CURRENT"), "db-000001\n").expect("written");
        let resources = SharedResources::new(MemoryPlan::from_mb(64), SstFileOptions::default())
            .expect("options");
        let mut options = resources.options.clone();
        options.set_atomic_flush(false);
        let db = DB::open_cf_descriptors(
            &options,
            dir.path().join("db-000001"),
            resources.column_family_descriptors(),
        )
        .expect("a new database");
        let mut store = Self { dir, db, writes: 0 };
        (0..writes).for_each(|_| store.write());
        store
    }

    /// Writes an entry with its expiry index record, an idempotency record with its queue entry,
    /// and the position.
    pub(super) fn write(&mut self) {
        self.writes += 1;
        let (number, mut write, mut record) = (self.writes, WriteBatch::default(), Vec::new());
        let (key, header, value) = (key(number), header(number), value(number));
        let family = |name| column_family(&self.db, name).expect("a column family");
        EntryRecord::encode(&header, &Value::from(value.clone()), &mut record);
        write.put_cf(family(ENTRIES), &key, &record);
        if number.is_multiple_of(3) {
            write.put_cf(family(VALUES), value_key(&key, header.revision), value);
        }
        if let Some(at) = header.expires_at {
            write.put_cf(family(EXPIRY), expiry_key(&key, header.revision, at), "");
        }
        let request = idempotency_record(number);
        write.put_cf(family(IDEMPOTENCY), idempotency_record_key("once"), request.encode());
        // Queue entries from earlier uses of the key are not deleted.
        write.put_cf(family(IDEMPOTENCY), queue_key(request.stamp, "once"), "");
        let mut position = vec![1];
        position.extend(number.to_le_bytes());
        position.put_time(header.updated_at);
        position.extend(7_u64.to_le_bytes());
        write.put_cf(family(META), POSITION_KEY, position);
        let mut synced = WriteOptions::default();
        synced.set_sync(true);
        self.db.write_opt(write, &synced).expect("written");
    }

    /// Flushes one column family, which starts a new log file.
    pub(super) fn flush(&self, name: &'static str) {
        self.db.flush_cf(column_family(&self.db, name).expect("a column family")).expect("flushed");
    }

    /// Returns a copy of the directory as a killed process would leave it, including the zero fill
    /// at the end of the log.
    pub(super) fn crashed(&self) -> CrashedStore {
        let crashed =
            CrashedStore { dir: TempDir::new().expect("a directory"), writes: self.writes };
        fs::create_dir(crashed.database()).expect("a directory");
        for from in [self.dir.path().to_owned(), self.dir.path().join("db-000001")] {
            for file in
                fs::read_dir(&from).expect("a directory").map(|file| file.expect("a file").path())
            {
                if file.is_file() {
                    fs::copy(
                        &file,
                        crashed.dir.path().join(
                            file.strip_prefix(self.dir.path())
                                .expect("a path inside the directory"),
                        ),
                    )
                    .expect("copied");
                }
            }
        }
        if let Some(last) = crashed.logs().last() {
            let log = OpenOptions::new().write(true).open(last).expect("writable");
            log.set_len(log.metadata().expect("a length").len() + 100_000).expect("zeros");
        }
        crashed
    }

    /// Writes the high-water mark that format 1 maintained after each write.
    pub(super) fn mark(&self, crashed: &CrashedStore) {
        let sequence = self.db.latest_sequence_number();
        let text = format!(
            "kvstore mark 1\nstore 1f\ndatabase db-000001\nrevision {:020}\nstamp 1\n\
             sequence {sequence:020}\nin log 1\n",
            1
        );
        fs::write(
            crashed.dir.path().join("MARK"),
            format!("{text}sum {:08x}\n", crc32c::crc32c(text.as_bytes())),
        )
        .expect("written");
    }
}

fn idempotency_record(number: u64) -> IdempotencyRecord {
    let stamp = header(number).updated_at;
    IdempotencyRecord {
        hash: RequestHash([7; 32]),
        revision: Revision(number),
        stamp,
        items: Vec::new(),
        memo: "".into(),
    }
}

/// Corrupts a log file, given the length of its written part.
pub(super) type CorruptLog = fn(&mut Vec<u8>, usize);

/// The data directory of a format 1 store that is not in use.
pub(super) struct CrashedStore {
    pub(super) dir: TempDir,
    pub(super) writes: u64,
}

impl CrashedStore {
    pub(super) fn database(&self) -> PathBuf {
        self.dir.path().join("db-000001")
    }

    pub(super) fn logs(&self) -> Vec<PathBuf> {
        log::files(&self.database()).expect("readable")
    }

    pub(super) fn open(&self) -> Result<RocksEngine, OpenError> {
        RocksEngine::open(&EmbeddedConfig {
            memory: MemoryPlan::from_mb(64),
            min_free_space_bytes: 0,
            ..EmbeddedConfig::new(self.dir.path())
        })
    }

    pub(super) fn corrupt_log(&self, number: usize, corrupt: CorruptLog) {
        let log = &self.logs()[number];
        let mut bytes = fs::read(log).expect("readable");
        let end = bytes.iter().rposition(|byte| *byte != 0).expect("a record") + 1;
        corrupt(&mut bytes, end);
        fs::write(log, bytes).expect("writable");
    }

    fn identity(&self) -> String {
        fs::read_to_string(self.dir.path().join("IDENTITY")).expect("an identity")
    }

    /// Asserts that the store opens with exactly the first `writes` writes, and is then an intact
    /// format 2 store.
    pub(super) fn assert_opens_with(&self, writes: u64, case: &str) {
        for start in ["first", "second"] {
            let engine =
                self.open().unwrap_or_else(|error| panic!("{case}, {start} startup: {error}"));
            for number in 1..=self.writes {
                let found = engine
                    .get(&key(number), Projection::Full, START, ReadTier::Disk)
                    .expect("readable");
                let expected = (number <= writes).then(|| (header(number), value(number)));
                let found =
                    found.map(|entry| (entry.header, entry.value.expect("a value").to_vec()));
                assert!(found == expected, "{case}, {start} startup: entry {number}");
            }
            let request = engine
                .database
                .load()
                .idempotency_record(&IdempotencyKey::new("once").expect("a key"))
                .expect("readable");
            assert_eq!(
                request,
                (writes > 0).then(|| self::idempotency_record(writes)),
                "{case}, {start} startup"
            );
            drop(engine);
            assert_eq!(self.identity(), format!("kvstore format 6\n{ID}"), "{case}");
            assert_eq!(check(self.dir.path()), Vec::<String>::new(), "{case}, {start} startup");
        }
    }

    /// Asserts that opening the store fails repeatedly and changes none of its files.
    pub(super) fn assert_is_rejected(&self, case: &str) {
        let before = self.contents();
        for _ in 0..2 {
            let error = self
                .open()
                .err()
                .unwrap_or_else(|| panic!("{case}: the store opened unexpectedly"));
            let OpenError::Incomplete(reason) = error else { panic!("{case}: {error}") };
            assert!(
                reason.contains("ACCEPT_LOSS")
                    && reason.contains("acknowledged writes are missing"),
                "{case}: {reason}"
            );
        }
        assert!(self.contents() == before, "{case}: files were changed");
        assert_ne!(check(self.dir.path()), Vec::<String>::new(), "{case}: the check found nothing");
    }

    fn contents(&self) -> Vec<(PathBuf, Vec<u8>)> {
        let files = [self.dir.path().to_owned(), self.database()]
            .into_iter()
            .flat_map(|dir| fs::read_dir(dir).expect("a directory"));
        let is_data = |path: &PathBuf| {
            path.is_file() && !path.to_string_lossy().contains("LOG") && !path.ends_with("LOCK")
        };
        let mut files: Vec<_> =
            files.map(|file| file.expect("a file").path()).filter(is_data).collect();
        files.sort();
        files.into_iter().map(|path| (path.clone(), fs::read(path).expect("readable"))).collect()
    }

    /// Accepts the data loss, and asserts that the store has the first `writes` writes and does not
    /// reuse revisions.
    pub(super) fn assert_accepts_loss(&self, writes: u64, case: &str) {
        fs::write(self.dir.path().join("ACCEPT_LOSS"), "").expect("written");
        self.assert_opens_with(writes, case);
        let revision = self.open().expect("the store should open again").position().revision.0;
        assert!(revision >= RESTORED_REVISIONS_SKIPPED, "{case}: revisions continue at {revision}");
    }
}

#[derive(Default)]
struct FindingCollector(Vec<String>);

impl CheckObserver for FindingCollector {
    fn finding(&mut self, CheckFinding { location, description, .. }: CheckFinding) {
        self.0.push(format!("{location}: {description}"));
    }

    fn note(&mut self, _: String) {}

    fn progress(&mut self, _: CheckProgress) {}
}

pub(super) fn check(root: &Path) -> Vec<String> {
    let mut findings = FindingCollector::default();
    check_embedded(root, |_, _, _| unreachable!("a single node has no Raft log"), &mut findings)
        .expect("the directory should be unused");
    findings.0
}
