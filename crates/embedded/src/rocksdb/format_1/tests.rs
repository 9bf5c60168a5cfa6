//! Databases of format 1, written here as earlier versions wrote them, and opened by the engine.

use std::{
    fs::{self, OpenOptions},
    path::{Path, PathBuf},
};

use kvstore_storage::{CheckObserver, CheckProgress, Finding, MemoryPlan, OpenError};
use kvstore_types::{
    Header, IdempotencyKey, IdempotencyRecord, Projection, RequestHash, Revision, Timestamp, Value,
    encoding::Writer as _,
};
use rocksdb::{DB, WriteBatch, WriteOptions};
use tempfile::TempDir;

use super::{
    super::{
        RocksEngine, check_embedded,
        families::{ENTRIES, EXPIRY, FAMILIES, META, REQUESTS, VALUES, family},
        options::{Resources, TableFiles},
    },
    log,
};
use crate::{
    config::EmbeddedConfig,
    engine::{Engine as _, ReadTier},
    limits::RESTORED_REVISIONS_SKIPPED,
    tables::layout::{POSITION, Record, expiry_key, queue_key, record_key, value_key},
};

const BEGIN: Timestamp = Timestamp::from_micros(1_795_000_000_000_000);
const ID: &str = "id 1f\n";

fn key(number: u64) -> kvstore_types::Key {
    kvstore_types::Key::new(&format!("key-{number:04}")).expect("a key")
}

/// Every third one lies apart.
fn value(number: u64) -> Vec<u8> {
    number.to_string().into_bytes().repeat(if number.is_multiple_of(3) { 5_000 } else { 10 })
}

fn header(number: u64) -> Header {
    let at = BEGIN.plus_seconds(number);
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

/// A store of format 1 that is being written.
struct Written {
    dir: TempDir,
    db: DB,
    writes: u64,
}

impl Written {
    fn new(writes: u64) -> Self {
        let dir = TempDir::new().expect("a directory");
        fs::write(dir.path().join("IDENTITY"), format!("kvstore format 1\n{ID}")).expect("written");
        fs::write(dir.path().join("CURRENT"), "db-000001\n").expect("written");
        let resources =
            Resources::new(MemoryPlan::from_mb(64), TableFiles::default()).expect("options");
        let mut options = resources.options.clone();
        options.set_atomic_flush(false);
        let db =
            DB::open_cf_descriptors(&options, dir.path().join("db-000001"), resources.families())
                .expect("a new database");
        let mut store = Self { dir, db, writes: 0 };
        (0..writes).for_each(|_| store.write());
        store
    }

    /// An entry with its place in the index, an idempotency record with its own, and the position.
    fn write(&mut self) {
        self.writes += 1;
        let (number, mut write, mut record) = (self.writes, WriteBatch::default(), Vec::new());
        let (key, header, value) = (key(number), header(number), value(number));
        let family = |name| family(&self.db, name).expect("a family");
        Record::encode(&header, &Value::from(value.clone()), &mut record);
        write.put_cf(family(ENTRIES), &key, &record);
        if number.is_multiple_of(3) {
            write.put_cf(family(VALUES), value_key(&key, header.revision), value);
        }
        if let Some(at) = header.expires_at {
            write.put_cf(family(EXPIRY), expiry_key(&key, header.revision, at), "");
        }
        let request = request(number);
        write.put_cf(family(REQUESTS), record_key("once"), request.encode());
        // Those of earlier uses of the key stay.
        write.put_cf(family(REQUESTS), queue_key(request.stamp, "once"), "");
        let mut position = vec![1];
        position.extend(number.to_le_bytes());
        position.put_time(header.updated_at);
        position.extend(7_u64.to_le_bytes());
        write.put_cf(family(META), POSITION, position);
        let mut synced = WriteOptions::default();
        synced.set_sync(true);
        self.db.write_opt(write, &synced).expect("written");
    }

    /// Puts one family into tables, and begins a new log file.
    fn flush(&self, name: &'static str) {
        self.db.flush_cf(family(&self.db, name).expect("a family")).expect("flushed");
    }

    /// What a killed process leaves, with the zeros that it had written ahead of the log.
    fn killed(&self) -> Killed {
        let killed = Killed { dir: TempDir::new().expect("a directory"), writes: self.writes };
        fs::create_dir(killed.database()).expect("a directory");
        for from in [self.dir.path().to_owned(), self.dir.path().join("db-000001")] {
            for file in
                fs::read_dir(&from).expect("a directory").map(|file| file.expect("a file").path())
            {
                if file.is_file() {
                    fs::copy(
                        &file,
                        killed.dir.path().join(file.strip_prefix(self.dir.path()).expect("in it")),
                    )
                    .expect("copied");
                }
            }
        }
        if let Some(last) = killed.logs().last() {
            let log = OpenOptions::new().write(true).open(last).expect("writable");
            log.set_len(log.metadata().expect("a length").len() + 100_000).expect("zeros");
        }
        killed
    }

    /// The mark as it was noted with each write.
    fn mark(&self, killed: &Killed) {
        let sequence = self.db.latest_sequence_number();
        let text = format!(
            "kvstore mark 1\nstore 1f\ndatabase db-000001\nrevision {:020}\nstamp 1\nsequence {sequence:020}\nin log 1\n",
            1
        );
        fs::write(
            killed.dir.path().join("MARK"),
            format!("{text}sum {:08x}\n", crc32c::crc32c(text.as_bytes())),
        )
        .expect("written");
    }
}

fn request(number: u64) -> IdempotencyRecord {
    let stamp = header(number).updated_at;
    IdempotencyRecord {
        hash: RequestHash([7; 32]),
        revision: Revision(number),
        stamp,
        items: Vec::new(),
        memo: "".into(),
    }
}

/// CommitRecord a log file, of which the end of what was written is given.
type Change = fn(&mut Vec<u8>, usize);

/// The data directory of a store of format 1 that no process has.
struct Killed {
    dir: TempDir,
    writes: u64,
}

impl Killed {
    fn database(&self) -> PathBuf {
        self.dir.path().join("db-000001")
    }

    fn logs(&self) -> Vec<PathBuf> {
        log::files(&self.database()).expect("readable")
    }

    fn open(&self) -> Result<RocksEngine, OpenError> {
        RocksEngine::open(&EmbeddedConfig {
            memory: MemoryPlan::from_mb(64),
            free_space_floor_bytes: 0,
            ..EmbeddedConfig::new(self.dir.path())
        })
    }

    fn damage_log(&self, number: usize, damage: Change) {
        let log = &self.logs()[number];
        let mut bytes = fs::read(log).expect("readable");
        let end = bytes.iter().rposition(|byte| *byte != 0).expect("a record") + 1;
        damage(&mut bytes, end);
        fs::write(log, bytes).expect("writable");
    }

    fn identity(&self) -> String {
        fs::read_to_string(self.dir.path().join("IDENTITY")).expect("an identity")
    }

    /// Opens it and finds exactly the first writes, and after that a sound store of format 2.
    fn assert_opens_with(&self, writes: u64, what: &str) {
        for start in ["first", "second"] {
            let engine =
                self.open().unwrap_or_else(|error| panic!("{what}, {start} start: {error}"));
            for number in 1..=self.writes {
                let found = engine
                    .get(&key(number), Projection::Full, BEGIN, ReadTier::Disk)
                    .expect("readable");
                let expected = (number <= writes).then(|| (header(number), value(number)));
                let found =
                    found.map(|entry| (entry.header, entry.value.expect("a value").to_vec()));
                assert!(found == expected, "{what}, {start} start: entry {number}");
            }
            let request = engine
                .database
                .load()
                .request(&IdempotencyKey::new("once").expect("a key"))
                .expect("readable");
            assert_eq!(
                request,
                (writes > 0).then(|| self::request(writes)),
                "{what}, {start} start"
            );
            drop(engine);
            assert_eq!(self.identity(), format!("kvstore format 2\n{ID}"), "{what}");
            assert_eq!(check(self.dir.path()), Vec::<String>::new(), "{what}, {start} start");
        }
    }

    /// Refuses to open it, whatever the number of tries, and changes none of its files.
    fn assert_is_refused(&self, what: &str) {
        let before = self.contents();
        for _ in 0..2 {
            let refused = self.open().err().unwrap_or_else(|| panic!("{what}: it was opened"));
            let OpenError::Incomplete(reason) = refused else { panic!("{what}: {refused}") };
            assert!(
                reason.contains("ACCEPT_LOSS")
                    && reason.contains("acknowledged writes are missing"),
                "{what}: {reason}"
            );
        }
        assert!(self.contents() == before, "{what}: files were changed");
        assert_ne!(check(self.dir.path()), Vec::<String>::new(), "{what}: the check found nothing");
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

    /// Accepts the loss, and finds the first writes and revisions that were never given.
    fn assert_accepts_loss(&self, writes: u64, what: &str) {
        fs::write(self.dir.path().join("ACCEPT_LOSS"), "").expect("written");
        self.assert_opens_with(writes, what);
        let revision = self.open().expect("it was opened before").position().revision.0;
        assert!(revision >= RESTORED_REVISIONS_SKIPPED, "{what}: revisions go on at {revision}");
    }
}

#[derive(Default)]
struct Findings(Vec<String>);

impl CheckObserver for Findings {
    fn finding(&mut self, Finding { place, what, .. }: Finding) {
        self.0.push(format!("{place}: {what}"));
    }

    fn note(&mut self, _: String) {}

    fn progress(&mut self, _: CheckProgress) {}
}

fn check(root: &Path) -> Vec<String> {
    let mut findings = Findings::default();
    check_embedded(root, |_, _, _| unreachable!("a single node has no Raft log"), &mut findings)
        .expect("nobody uses it");
    findings.0
}

#[test]
fn a_store_of_format_1_is_sound_and_opens_whole() {
    let mut written = Written::new(20);
    for (flushed, what) in [
        (None, "all in the log"),
        (Some(EXPIRY), "one family in tables"),
        (Some(ENTRIES), "two in tables"),
    ] {
        if let Some(name) = flushed {
            written.flush(name);
            written.write();
        }
        let killed = written.killed();
        assert_eq!(check(killed.dir.path()), Vec::<String>::new(), "{what}");
        killed.assert_opens_with(killed.writes, what);
    }
    FAMILIES.iter().for_each(|name| written.flush(name));
    written.killed().assert_opens_with(written.writes, "all in tables");
}

#[test]
fn a_migration_that_was_cut_short_is_finished() {
    let written = Written::new(20);
    let killed = written.killed();
    fs::write(killed.dir.path().join("IDENTITY"), format!("kvstore format 2\n{ID}"))
        .expect("written");
    killed.assert_opens_with(20, "before the log was replayed");
    let killed = written.killed();
    fs::write(killed.dir.path().join("IDENTITY"), format!("kvstore format 2\n{ID}"))
        .expect("written");
    let resources =
        Resources::new(MemoryPlan::from_mb(64), TableFiles::default()).expect("options");
    let db = DB::open_cf_descriptors(&resources.options, killed.database(), resources.families())
        .expect("it can be opened");
    let expiry = family(&db, EXPIRY).expect("a family");
    for number in [2, 4, 6] {
        let indexed = expiry_key(
            &key(number),
            Revision(number),
            header(number).expires_at.expect("it expires"),
        );
        db.put_cf_opt(expiry, indexed, [u8::from(number == 6)], &super::unlogged())
            .expect("written");
    }
    super::flush(&db, true).expect("flushed");
    drop(db);
    killed.assert_opens_with(20, "with a part of the index converted");
}

#[test]
fn a_last_write_that_was_cut_off_is_set_aside() {
    let written = Written::new(12);
    // From within the last record to its end, or a sector in its middle: it has more than 25,000 bytes.
    let torn: [(&str, Change); 3] = [
        ("the file ends in it", |log, end| log.truncate(end - 10)),
        ("zeros follow", |log, end| log[end - 8_000..].fill(0)),
        ("a sector was not written", |log, end| log[end - 8_192..end - 7_680].fill(0)),
    ];
    for (what, tear) in torn {
        let killed = written.killed();
        killed.damage_log(0, tear);
        killed.assert_opens_with(11, what);
        let kept = killed.dir.path().join("damaged/db-000001");
        assert_eq!(fs::read_dir(&kept).expect("a copy").count(), 1, "{what}");
    }
}

/// RocksDB leaves out what follows damage, and says nothing.
#[test]
fn a_log_with_records_behind_damage_is_refused() {
    let written = Written::new(31);
    let damages: [(&str, Change); 3] = [
        ("a flipped bit in the last write but one", |log, end| log[end - 2_000] ^= 1),
        ("a flipped bit in the middle", |log, end| log[end / 2] ^= 1),
        ("a block of zeros", |log, _| log[32_768..65_536].fill(0)),
    ];
    for (what, damage) in damages {
        let killed = written.killed();
        killed.damage_log(0, damage);
        killed.assert_is_refused(what);
        let recovered = {
            let resources =
                Resources::new(MemoryPlan::from_mb(64), TableFiles::default()).expect("options");
            let db = DB::open_cf_descriptors_read_only(
                &resources.options,
                killed.database(),
                resources.families(),
                false,
            )
            .expect("readable");
            (1..=31).filter(|number| db.get(key(*number)).expect("readable").is_some()).count()
                as u64
        };
        assert!(recovered < 31, "{what}: nothing is lost");
        killed.assert_accepts_loss(recovered, what);
        assert_eq!(
            fs::read_dir(killed.dir.path().join("damaged/db-000001")).expect("a copy").count(),
            1,
            "{what}"
        );
    }
}

#[test]
fn a_log_file_that_was_deleted_or_emptied_is_missed() {
    let mut written = Written::new(10);
    written.flush(EXPIRY);
    (0..10).for_each(|_| written.write());
    for emptied in [true, false] {
        let lose = |log: &Path| {
            if emptied { fs::write(log, "") } else { fs::remove_file(log) }.expect("lost")
        };
        let what = if emptied { "emptied" } else { "deleted" };
        let killed = written.killed();
        let logs = killed.logs();
        assert_eq!(logs.len(), 2, "{logs:?}");
        lose(&logs[0]);
        killed.assert_is_refused(&format!("the first log file was {what}"));
        // RocksDB has no note of the last one.
        let killed = written.killed();
        written.mark(&killed);
        lose(&killed.logs()[1]);
        killed.assert_is_refused(&format!("the last log file was {what}"));
        killed.assert_accepts_loss(10, &format!("the last log file was {what}"));
    }
}

/// Whatever can be read is served, as from a database of format 2.
#[test]
fn a_damaged_table_is_reported_and_the_other_data_are_read() {
    let mut written = Written::new(20);
    FAMILIES.iter().for_each(|name| written.flush(name));
    written.write();
    let killed = written.killed();
    let tables = fs::read_dir(killed.database())
        .expect("a directory")
        .map(|file| file.expect("a file").path());
    let tables: Vec<_> = tables
        .filter(|path| path.extension().is_some_and(|extension| extension == "sst"))
        .collect();
    let largest = tables
        .iter()
        .max_by_key(|path| fs::metadata(path).expect("a size").len())
        .expect("a table");
    let mut bytes = fs::read(largest).expect("readable");
    bytes[100] ^= 1;
    fs::write(largest, bytes).expect("writable");
    for _ in 0..2 {
        let engine = killed.open().expect("it is served");
        assert!(engine.damage().is_some(), "nobody was told of the damage");
        let found = engine
            .get(&key(21), Projection::Full, BEGIN, ReadTier::Disk)
            .expect("it lies in another table");
        assert_eq!(found.map(|entry| entry.header), Some(header(21)));
    }
}

/// The first fragment of a record can be too short for its sequence number, or empty.
#[test]
fn records_that_begin_at_the_end_of_a_block_are_read() {
    let written = Written::new(1);
    let (path, entries) =
        (written.dir.path().join("db-000001"), family(&written.db, ENTRIES).expect("a family"));
    let mut synced = WriteOptions::default();
    synced.set_sync(true);
    for left in 0..30 {
        let end = log::read(&log::files(&path).expect("readable")[0], 0).expect("readable").end;
        // A header of 7 bytes, 12 of the batch, and 8 that a put in the first family takes with this key and length.
        let filler = 2 * (32 << 10) - end % (32 << 10) - left - 7 - 7 - 12 - 8;
        for bytes in [filler, 100] {
            written
                .db
                .put_cf_opt(
                    entries,
                    "key",
                    vec![7; usize::try_from(bytes).expect("small")],
                    &synced,
                )
                .expect("written");
            let contents =
                log::read(&log::files(&path).expect("readable")[0], 0).expect("readable");
            assert_eq!(
                contents.last,
                written.db.latest_sequence_number(),
                "{left} bytes are left of the block"
            );
            assert_eq!(contents.end, contents.written_until, "{left} bytes are left of the block");
            if bytes == filler {
                assert_eq!(
                    (contents.end + left) % (32 << 10),
                    0,
                    "the record ends where it should"
                );
            }
        }
    }
}
