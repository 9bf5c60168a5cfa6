//! Tests the integrity check. It must report nothing for an intact store, and must identify each
//! deliberate corruption.

use std::{fs, path::Path, sync::Arc, time::Duration};

use kvstore_conformance::{
    START,
    data_dirs::{config, copy_dir},
};
use kvstore_embedded::{check_embedded, open_embedded};
use kvstore_storage::{
    CheckFinding, CheckObserver, CheckProgress, CheckSummary, ManualClock, OpenError, Store,
};
use kvstore_types::{
    Header, IdempotencyKey, Item, Key, Mutation, Revision, Timestamp, Ttl, WriteBatch,
};
use rocksdb::{ColumnFamilyDescriptor, DB, IteratorMode, Options};
use tempfile::TempDir;

const LARGE: usize = 10_000;
const FIRST_REVISION: u64 = START.as_micros().cast_unsigned();

#[derive(Default)]
struct RecordingObserver {
    findings: Vec<CheckFinding>,
    notes: Vec<String>,
    last: CheckProgress,
}

impl CheckObserver for RecordingObserver {
    fn finding(&mut self, finding: CheckFinding) {
        self.findings.push(finding);
    }

    fn note(&mut self, note: String) {
        self.notes.push(note);
    }

    fn progress(&mut self, progress: CheckProgress) {
        assert!(
            progress.items > self.last.items,
            "progress went from {:?} to {progress:?}",
            self.last
        );
        self.last = progress;
    }
}

fn check(dir: &Path) -> (CheckSummary, RecordingObserver) {
    let mut observer = RecordingObserver::default();
    let checked =
        check_embedded(dir, |_, _, _| unreachable!("a single node has no Raft log"), &mut observer)
            .expect("an unused data directory");
    assert_eq!(checked.findings, observer.findings.len() as u64, "{:?}", observer.findings);
    (checked, observer)
}

fn put(key: &str, value: Vec<u8>, ttl: Option<u64>) -> Item {
    let ttl = ttl.map(|seconds| Ttl::from_seconds(seconds).expect("a TTL"));
    Item {
        key: Key::new(key).expect("a key"),
        mutation: Mutation::Put { value: value.into(), ttl },
        condition: None,
    }
}

async fn write(store: &Arc<dyn Store>, items: Vec<Item>, idempotency: Option<&str>) {
    let idempotency = idempotency.map(|key| IdempotencyKey::new(key).expect("an idempotency key"));
    store
        .write(Arc::new(WriteBatch::new(items, idempotency).expect("a batch")))
        .await
        .expect("applied");
}

/// Returns a closed data directory that contains every kind of record.
async fn populated_dir() -> TempDir {
    let dir = TempDir::new().expect("a directory");
    let clock = Arc::new(ManualClock::at(START));
    let store = open_embedded(&config(dir.path(), None), clock.clone()).expect("a new store");
    write(&store, vec![put("a", b"1".to_vec(), None), put("large", vec![7; LARGE], None)], None)
        .await;
    write(
        &store,
        vec![put("mortal", vec![8; LARGE], Some(1_000)), put("b", vec![], Some(50))],
        Some("once"),
    )
    .await;
    write(&store, vec![put("large", vec![9; LARGE], None)], Some("twice")).await;
    // An idempotency key that is reused after its record has expired still has only one queue
    // entry.
    clock.advance(Duration::from_secs(25 * 60 * 60));
    write(&store, vec![put("again", vec![1; LARGE], Some(100))], Some("once")).await;
    store.shutdown().await.expect("flushed");
    dir
}

fn open_db(dir: &Path) -> DB {
    let families = ["default", "values", "expiry", "requests", "meta"];
    let families = families.map(|name| ColumnFamilyDescriptor::new(name, Options::default()));
    DB::open_cf_descriptors(&Options::default(), dir.join("db-000001"), families)
        .expect("a database")
}

/// Returns the keys stored in a column family.
fn keys(db: &DB, column_family: &str) -> Vec<Vec<u8>> {
    let column_family = db.cf_handle(column_family).expect("a column family");
    db.iterator_cf(column_family, IteratorMode::Start)
        .map(|record| record.expect("readable").0.into_vec())
        .collect()
}

fn find_key(db: &DB, column_family: &str, predicate: impl Fn(&[u8]) -> bool) -> Vec<u8> {
    keys(db, column_family).into_iter().find(|key| predicate(key)).expect("a matching record")
}

fn set(db: &DB, column_family: &str, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
    db.put_cf(db.cf_handle(column_family).expect("a column family"), key, value).expect("written");
}

fn remove(db: &DB, column_family: &str, key: impl AsRef<[u8]>) {
    db.delete_cf(db.cf_handle(column_family).expect("a column family"), key).expect("deleted");
}

/// Returns an encoded entry record with an empty value.
fn record(version: u64, revision: u64, updated_at: Timestamp) -> Vec<u8> {
    let header = Header {
        version,
        revision: Revision(revision),
        created_at: START,
        updated_at,
        expires_at: None,
        value_len: 0,
    };
    let mut bytes = vec![1, 0];
    header.encode(&mut bytes);
    bytes
}

#[tokio::test]
async fn intact_store_has_no_findings() {
    let dir = populated_dir().await;
    let (checked, observer) = check(dir.path());
    assert_eq!(observer.findings, [], "an intact store should have no findings");
    assert_eq!(observer.notes, Vec::<String>::new());
    // Five entries, three out-of-line values, three expiry index records, two idempotency records
    // with their queue entries, and one position.
    assert_eq!(
        (checked.items, checked.position.map(|position| position.revision)),
        (16, Some(Revision(FIRST_REVISION + 3)))
    );
    assert!(
        checked.bytes > 3 * LARGE as u64 && observer.last.items == checked.items,
        "{checked:?}"
    );
}

#[tokio::test]
async fn directory_in_use_is_not_checked() {
    let dir = TempDir::new().expect("a directory");
    let store = open_embedded(&config(dir.path(), None), Arc::new(ManualClock::at(START)))
        .expect("a new store");
    let error = check_embedded(
        dir.path(),
        |_, _, _| unreachable!("a single node has no Raft log"),
        &mut RecordingObserver::default(),
    )
    .expect_err("refused");
    assert!(matches!(error, OpenError::InUse(_)), "{error}");
    store.shutdown().await.expect("flushed");
}

/// A corruption, followed by the location, key and message of the single finding that it must
/// produce.
type CorruptionCase = (fn(&DB), &'static str, &'static [u8], &'static str);

const CASES: &[CorruptionCase] = &[
    (|db| set(db, "default", "alien", [9, 0, 1]), "default", b"alien", "format 9"),
    (|db| set(db, "default", "\u{1b}[2J", [1]), "default", b"\x1b[2J", "is truncated"),
    (|db| set(db, "default", [0xff], record(1, 1, START)), "default", b"\xff", "UTF-8"),
    (
        |db| set(db, "default", "late", record(1, FIRST_REVISION + 99, START)),
        "default",
        b"late",
        "revision 1795000000000099",
    ),
    (|db| set(db, "default", "never", record(0, 1, START)), "default", b"never", "version 0"),
    (
        |db| set(db, "default", "future", record(1, 1, START.plus_seconds(1_000_000))),
        "default",
        b"future",
        "its times can't be",
    ),
    (
        |db| remove(db, "values", find_key(db, "values", |key| key.starts_with(b"large\0"))),
        "default",
        b"large",
        "revision 1795000000000002, is missing",
    ),
    (
        |db| set(db, "values", find_key(db, "values", |key| key.starts_with(b"large\0")), [9; 5]),
        "values",
        b"large",
        "has 5 bytes",
    ),
    (
        |db| set(db, "values", b"large\0\0\0\0\0\0\0\0\x01", [7; LARGE]),
        "values",
        b"large",
        "revision 1 belongs to no entry",
    ),
    (
        |db| set(db, "values", b"gone\0\0\0\0\0\0\0\0\x01", [7; LARGE]),
        "values",
        b"gone",
        "belongs to no entry",
    ),
    (|db| set(db, "values", b"nonsense", []), "values", b"nonsense", "not that of a value"),
    (
        |db| remove(db, "expiry", find_key(db, "expiry", |key| key.ends_with(b"mortal"))),
        "default",
        b"mortal",
        "does not name it",
    ),
    (
        |db| set(db, "expiry", [&[0; 7][..], &[1], &[0; 7], &[1], b"gone"].concat(), [0]),
        "expiry",
        b"gone",
        "an entry of revision 1 that is not there",
    ),
    (
        |db| set(db, "expiry", [&[0; 7][..], &[1], &[0; 7], &[1], b"a"].concat(), [0]),
        "expiry",
        b"a",
        "does not expire",
    ),
    (|db| remove(db, "requests", "ktwice"), "requests", b"q", "names a record that is not there"),
    (
        |db| {
            remove(
                db,
                "requests",
                find_key(db, "requests", |key| key.starts_with(b"q") && key.ends_with(b"twice")),
            )
        },
        "requests",
        b"ktwice",
        "not queued",
    ),
    (|db| set(db, "requests", "kalien", [9]), "requests", b"kalien", "format 9"),
    (|db| set(db, "requests", "x", []), "requests", b"x", "knows no such record"),
    (|db| set(db, "meta", "position", [9; 25]), "meta", b"position", "format 9"),
    (|db| remove(db, "meta", "position"), "meta", b"position", "missing"),
    (|db| set(db, "meta", "secret", []), "meta", b"secret", "knows no such record"),
];

#[tokio::test]
async fn each_corruption_produces_one_specific_finding() {
    for (number, (corrupt, location, key, message)) in CASES.iter().enumerate() {
        let dir = populated_dir().await;
        let db = open_db(dir.path());
        corrupt(&db);
        drop(db);
        let (_, observer) = check(dir.path());
        let [finding] = &observer.findings[..] else {
            panic!("case {number}, {message:?}: {:?}", observer.findings)
        };
        assert_eq!(finding.location, *location, "case {number}: {finding:?}");
        assert!(
            finding.key.as_ref().is_some_and(|found| found.starts_with(key)),
            "case {number}: {finding:?}"
        );
        assert!(finding.description.contains(message), "case {number}: {finding:?}");
    }
}

#[tokio::test]
async fn flipped_byte_in_sst_file_is_reported_with_file_name() {
    let dir = populated_dir().await;
    let sst_files = fs::read_dir(dir.path().join("db-000001"))
        .expect("a database")
        .map(|file| file.expect("a file").path());
    let mut sst_files: Vec<_> = sst_files
        .filter(|path| path.extension().is_some_and(|extension| extension == "sst"))
        .collect();
    sst_files.sort();
    assert!(sst_files.len() >= 5, "{sst_files:?}");
    for sst_file in &sst_files {
        let intact = fs::read(sst_file).expect("readable");
        let mut bytes = intact.clone();
        // The first block of an SST file contains records.
        bytes[20] ^= 0x10;
        fs::write(sst_file, &bytes).expect("writable");
        let (_, observer) = check(dir.path());
        let name = sst_file.file_name().and_then(|name| name.to_str()).expect("a name");
        assert!(
            observer.findings.iter().any(|finding| finding.description.contains(name)),
            "{name}: {:?}",
            observer.findings
        );
        fs::write(sst_file, &intact).expect("writable");
    }
    assert_eq!(check(dir.path()).1.findings, [], "the repaired files should have no findings");
}

#[tokio::test]
async fn check_continues_after_a_corrupt_sst_file() {
    let dir = TempDir::new().expect("a directory");
    let clock = Arc::new(ManualClock::at(START));
    for part in 0..3 {
        // Each shutdown writes a separate SST file.
        let store = open_embedded(&config(dir.path(), None), clock.clone()).expect("a store");
        let items = (0..100)
            .map(|number| put(&format!("{part}-{number:03}"), vec![b'x'; 100], None))
            .collect();
        write(&store, items, None).await;
        store.shutdown().await.expect("flushed");
    }
    let db = open_db(dir.path());
    let files = db.live_files().expect("files");
    let sst_file = files
        .iter()
        .find(|file| file.start_key.as_deref() == Some(b"0-000"))
        .expect("the first SST file")
        .name
        .clone();
    set(&db, "default", "2-alien", [9]);
    drop(db);
    let path = dir.path().join("db-000001").join(sst_file.trim_start_matches('/'));
    let mut bytes = fs::read(&path).expect("readable");
    bytes[20] ^= 0x10;
    fs::write(&path, bytes).expect("writable");
    let (checked, observer) = check(dir.path());
    assert!(
        observer
            .findings
            .iter()
            .any(|finding| finding.description.contains(sst_file.trim_start_matches('/'))),
        "{:?}",
        observer.findings
    );
    assert!(
        observer.findings.iter().any(|finding| finding.key.as_deref() == Some(b"2-alien")),
        "{:?}",
        observer.findings
    );
    assert!(checked.items >= 200, "{checked:?}");
}

/// Corruption in the middle of the log would lose all later records, so the check must report its
/// location without modifying the log.
#[tokio::test]
async fn corruption_in_the_middle_of_the_log_is_reported() {
    let dir = TempDir::new().expect("a directory");
    let copy = TempDir::new().expect("a directory");
    let store = open_embedded(&config(dir.path(), None), Arc::new(ManualClock::at(START)))
        .expect("a new store");
    for number in 0..10 {
        write(&store, vec![put(&format!("k{number}"), vec![b'x'; 100], None)], None).await;
    }
    // Copy the directory to simulate a kill, because a shutdown would flush the log.
    let copied = std::process::Command::new("cp")
        .arg("-r")
        .arg(dir.path())
        .arg(copy.path().join("data"))
        .status()
        .expect("cp should run");
    assert!(copied.success());
    store.shutdown().await.expect("flushed");
    let data = copy.path().join("data");
    assert_eq!(check(&data).1.findings, [], "the intact log should have no findings");
    let logs = fs::read_dir(data.join("db-000001/wal"))
        .expect("a log")
        .map(|file| file.expect("a file").path());
    let log = logs.max().expect("a log");
    let mut bytes = fs::read(&log).expect("readable");
    // Corrupt the first record.
    bytes[100] ^= 1;
    fs::write(&log, &bytes).expect("writable");
    let (_, observer) = check(&data);
    let [finding] = &observer.findings[..] else { panic!("{:?}", observer.findings) };
    assert!(
        finding.description.contains(".log from offset 64: ")
            && finding.description.contains("valid records follow"),
        "{finding:?}"
    );
    assert_eq!(fs::read(&log).expect("readable"), bytes, "the check must not modify the log");
}

#[tokio::test]
async fn missing_sst_file_is_reported() {
    let dir = populated_dir().await;
    let sst_file = fs::read_dir(dir.path().join("db-000001"))
        .expect("a database")
        .map(|file| file.expect("a file").path());
    let sst_file = sst_file
        .filter(|path| path.extension().is_some_and(|extension| extension == "sst"))
        .max()
        .expect("an SST file");
    fs::remove_file(&sst_file).expect("removable");
    let (_, observer) = check(dir.path());
    let name = sst_file.file_name().and_then(|name| name.to_str()).expect("a name");
    assert!(
        observer.findings.iter().any(|finding| finding.description.contains(name)),
        "{:?}",
        observer.findings
    );
}

/// A store whose log was deleted must not pass the check.
#[tokio::test]
async fn missing_acknowledged_writes_are_reported() {
    let (dir, copy) = (TempDir::new().expect("a directory"), TempDir::new().expect("a directory"));
    let store = open_embedded(&config(dir.path(), None), Arc::new(ManualClock::at(START)))
        .expect("a new store");
    write(&store, vec![put("k", vec![1; 100], None)], None).await;
    let data = copy.path().join("data");
    copy_dir(dir.path(), &data).expect("a copy that simulates a kill");
    store.shutdown().await.expect("flushed");
    assert_eq!(check(&data).1.findings, [], "the intact data should have no findings");
    fs::remove_dir_all(data.join("db-000001/wal")).expect("removable");
    let (_, observer) = check(&data);
    let [finding] = &observer.findings[..] else { panic!("{:?}", observer.findings) };
    assert!(
        finding
            .description
            .contains(&format!("are missing: writes up to revision {FIRST_REVISION} ")),
        "{finding:?}"
    );
}
