//! Tests corruption outside the log. Missing or corrupt files must fail startup or be reported, and
//! must never be ignored.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use kvstore_conformance::{
    EAGER_RECLAIM_INTERVAL, START,
    data_dirs::{config, copy_dir},
};
use kvstore_embedded::open_embedded;
use kvstore_storage::{ManualClock, OpenError, Store, StoreError, StoreState};
use kvstore_testkit::until;
use kvstore_types::{Condition, Consistency, Entry, Item, Key, Mutation, Projection, WriteBatch};
use tempfile::TempDir;

const KEYS: usize = 2_000;

fn key(number: usize) -> Key {
    Key::new(&format!("key-{number:05}")).expect("a key")
}

/// The first value is large enough to be stored in a blob file.
fn value(number: usize) -> Vec<u8> {
    format!("value of {number}: ").into_bytes().repeat(if number == 0 { 10_000 } else { 10 })
}

fn open(dir: &Path) -> Result<Arc<dyn Store>, OpenError> {
    open_embedded(&config(dir, None), Arc::new(ManualClock::at(START)))
}

/// Returns a closed data directory whose entries have been flushed to SST files.
async fn populated_dir() -> TempDir {
    let dir = TempDir::new().expect("a directory");
    let store = open(dir.path()).expect("a new store");
    let items = (0..KEYS).map(|number| {
        let mutation = Mutation::Put { value: value(number).into(), ttl: None };
        Item { key: key(number), mutation, condition: Some(Condition::Absent) }
    });
    let batch = WriteBatch::new(items.collect(), None).expect("a batch");
    store.write(Arc::new(batch)).await.expect("stored");
    store.shutdown().await.expect("flushed");
    dir
}

fn files(dir: &Path, matches: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for file in fs::read_dir(dir.join("db-000001")).expect("the database") {
        let path = file.expect("a file").path();
        if path.file_name().and_then(|name| name.to_str()).is_some_and(&matches) {
            found.push(path);
        }
    }
    assert!(!found.is_empty(), "no such file in {}", dir.display());
    found
}

async fn read(store: &Arc<dyn Store>, number: usize) -> Result<Option<Entry>, StoreError> {
    store.read(&key(number), Projection::Full, Consistency::Linearizable).await
}

#[tokio::test]
async fn flipped_byte_is_reported_and_never_returns_wrong_data() {
    let dir = populated_dir().await;
    // The largest SST file contains the entries.
    let sst_file = &largest_sst_file(dir.path());
    let intact = fs::read(sst_file).expect("readable");
    let (mut rejected, mut reported) = (0, 0);
    for offset in (0..intact.len()).step_by(intact.len() / 24) {
        let mut bytes = intact.clone();
        bytes[offset] ^= 0x10;
        fs::write(sst_file, &bytes).expect("writable");
        let store = match open(dir.path()) {
            Err(OpenError::Corrupt(_)) => {
                rejected += 1;
                continue;
            }
            other => other.expect("the store should open or be rejected as corrupt"),
        };
        for number in (0..KEYS).step_by(7) {
            match read(&store, number).await {
                Ok(entry) => {
                    let found = entry.unwrap_or_else(|| {
                        panic!("key {number} is missing with byte {offset} flipped")
                    });
                    assert_eq!(
                        found.value.as_deref(),
                        Some(&value(number)[..]),
                        "key {number} with byte {offset} flipped"
                    );
                }
                Err(StoreError::Corrupt(_)) => reported += 1,
                Err(other) => panic!("key {number} with byte {offset} flipped: {other}"),
            }
        }
        // Shutdown may fail if a compaction has found the corruption too.
        let _ = store.shutdown().await;
    }
    assert!(rejected + reported > 0, "no flipped byte was detected");
}

#[tokio::test]
async fn missing_sst_or_blob_files_fail_startup() {
    for kind in [".sst", ".blob"] {
        let dir = populated_dir().await;
        for file in files(dir.path(), |name| name.ends_with(kind)) {
            fs::remove_file(file).expect("removable");
        }
        let rejected = open(dir.path()).err().expect("refused");
        assert!(matches!(rejected, OpenError::Corrupt(_)), "{rejected}");
    }
}

/// Compaction holds one block of each input file in memory, and a value in an SST file occupies a
/// single block. Without blob files, 33 values of 16 MiB would need half a gigabyte.
#[tokio::test]
async fn large_values_are_stored_in_blob_files() {
    let dir = populated_dir().await;
    let size = |kind: &str| -> u64 {
        let files = files(dir.path(), |name| name.ends_with(kind));
        files.iter().map(|file| file.metadata().expect("a size").len()).sum()
    };
    // The blob file is small because the value compresses well.
    assert!(
        size(".blob") > 400 && size(".sst") < value(0).len() as u64,
        "{} and {} bytes",
        size(".blob"),
        size(".sst")
    );
}

/// RocksDB creates a new database if it finds none, but an existing store must never reopen empty.
#[tokio::test]
async fn missing_database_is_not_mistaken_for_a_new_one() {
    let dir = populated_dir().await;
    fs::remove_file(dir.path().join("db-000001/CURRENT")).expect("removable");
    let rejected = open(dir.path()).err().expect("refused");
    assert!(matches!(rejected, OpenError::Corrupt(_)), "{rejected}");
    assert!(
        !files(dir.path(), |name| name.ends_with(".sst")).is_empty(),
        "the SST files should be untouched"
    );
    fs::remove_dir_all(dir.path().join("db-000001")).expect("removable");
    let rejected = open(dir.path()).err().expect("refused");
    assert!(matches!(rejected, OpenError::Corrupt(_)), "{rejected}");
}

/// Writes the keys with these numbers.
async fn write(
    store: &Arc<dyn Store>,
    numbers: impl Iterator<Item = usize>,
) -> Result<(), StoreError> {
    let put = |number| Item {
        key: key(number),
        mutation: Mutation::Put { value: value(number).into(), ttl: None },
        condition: None,
    };
    let batch = WriteBatch::new(numbers.map(put).collect(), None).expect("a batch");
    store.write(Arc::new(batch)).await.map(drop)
}

fn largest_sst_file(dir: &Path) -> PathBuf {
    let sst_files = files(dir, |name| name.ends_with(".sst"));
    sst_files
        .into_iter()
        .max_by_key(|path| fs::metadata(path).map_or(0, |data| data.len()))
        .expect("an SST file")
}

fn flip_a_bit(file: &Path, offset: impl FnOnce(usize) -> usize) {
    let mut bytes = fs::read(file).expect("readable");
    let offset = offset(bytes.len());
    *bytes.get_mut(offset).expect("an offset inside the file") ^= 0x10;
    fs::write(file, bytes).expect("writable");
}

/// Reads every key and checks each value. Returns how many reads succeeded and how many reported
/// corruption.
async fn read_all(store: &Arc<dyn Store>) -> (usize, usize) {
    let (mut intact, mut corrupt) = (0, 0);
    for number in 0..KEYS {
        match read(store, number).await {
            Ok(entry) => {
                assert_eq!(
                    entry.and_then(|entry| entry.value).as_deref(),
                    Some(&value(number)[..]),
                    "key {number}"
                );
                intact += 1;
            }
            Err(error) => {
                assert!(matches!(error, StoreError::Corrupt(_)), "key {number}: {error}");
                corrupt += 1;
            }
        }
    }
    (intact, corrupt)
}

/// A flipped bit that compaction finds must not cause a crash loop.
#[tokio::test]
async fn corruption_found_by_compaction_makes_store_read_only_until_a_restart() {
    let dir = populated_dir().await;
    let sst_file = largest_sst_file(dir.path());
    flip_a_bit(&sst_file, |length| length / 4);
    // Four overlapping SST files trigger a compaction.
    for _ in 0..3 {
        let store = open(dir.path()).expect("undetected corruption should not prevent startup");
        write(&store, [0, KEYS - 1].into_iter()).await.expect("written");
        // The last shutdown may hit the corruption, and then leaves the unflushed writes in the
        // log.
        let _ = store.shutdown().await;
    }
    // Without this file, the next startup compacts the corrupt file even if a shutdown has found it.
    let _ = fs::remove_file(dir.path().join("db-000001/DAMAGED"));
    for start in ["the first", "the second", "the third"] {
        let store = open_embedded(
            &config(dir.path(), EAGER_RECLAIM_INTERVAL),
            Arc::new(ManualClock::at(START)),
        )
        .expect("the store should start");
        if start == "the first" {
            until("the store is read-only", async || write(&store, 0..1).await.is_err()).await;
            assert_eq!(store.status().state, StoreState::Corrupt);
            assert!(write(&store, 0..1).await.expect_err("a rejection").is_not_applied());
        } else {
            write(&store, 0..1).await.expect("a restart makes the store writable");
        }
        let problem =
            store.status().problem.or(store.status().damage).expect("a description of the problem");
        assert!(
            problem.contains(sst_file.file_name().and_then(|name| name.to_str()).expect("a name")),
            "{problem}"
        );
        let (intact, corrupt) = read_all(&store).await;
        assert!(
            corrupt > 0 && intact > KEYS / 2,
            "{start} startup: {intact} intact, {corrupt} corrupt"
        );
    }
}

/// SST files are opened at startup, and one unreadable file must not prevent the store from
/// starting.
#[tokio::test]
async fn unopenable_sst_file_affects_only_reads_of_its_keys() {
    let dir = populated_dir().await;
    let sst_file = largest_sst_file(dir.path());
    let store = open(dir.path()).expect("the store should start");
    // These keys sort after all keys in the first SST file.
    write(&store, KEYS..KEYS + 10).await.expect("written");
    store.shutdown().await.expect("flushed");
    drop(store);
    flip_a_bit(&sst_file, |length| length - 1);
    let store = open(dir.path()).expect("the store should start");
    assert_eq!(store.status().state, StoreState::Corrupt);
    assert_eq!(read_all(&store).await, (0, KEYS));
    for number in KEYS..KEYS + 10 {
        assert_eq!(
            read(&store, number).await.expect("readable").and_then(|entry| entry.value).as_deref(),
            Some(&value(number)[..])
        );
    }
    assert!(write(&store, 0..1).await.expect_err("writes should be rejected").is_not_applied());
}

/// Returns all files under a directory with their contents.
fn contents(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for path in fs::read_dir(dir).expect("a directory").map(|file| file.expect("a file").path()) {
        if path.is_dir() {
            found.extend(contents(&path));
        } else {
            found.push((path.clone(), fs::read(&path).expect("readable")));
        }
    }
    found.sort();
    found
}

async fn assert_contains_all_data(dir: &Path, case: &str) {
    let store =
        open(dir).map_err(|error| format!("{case}: {error}")).expect("the store should open");
    for number in (0..KEYS).step_by(97) {
        let entry = read(&store, number).await;
        assert!(entry.as_ref().is_ok_and(Option::is_some), "{case}, key {number}: {entry:?}");
    }
    store.shutdown().await.expect("a clean shutdown");
}

/// If `CURRENT` is empty or invalid, startup must not mistake the existing database for a leftover
/// and delete it.
#[tokio::test]
async fn invalid_current_file_never_causes_database_deletion() {
    let dir = populated_dir().await;
    let current = dir.path().join("CURRENT");
    let before = contents(&dir.path().join("db-000001"));
    for text in ["", "\n", "\0\0\0\0", "db-00", "../elsewhere", "db-000002\n"] {
        fs::write(&current, text).expect("writable");
        let rejected = open(dir.path()).err().unwrap_or_else(|| panic!("{text:?} was accepted"));
        assert!(
            matches!(rejected, OpenError::Incomplete(_) | OpenError::Corrupt(_)),
            "{text:?}: {rejected}"
        );
        assert_eq!(
            contents(&dir.path().join("db-000001")),
            before,
            "{text:?} changed the database"
        );
    }
    // Following the advice in the error fixes the problem.
    fs::write(&current, "").expect("writable");
    let advice = open(dir.path()).err().expect("refused").to_string();
    assert!(advice.contains(&format!("echo db-000001 >'{}'", current.display())), "{advice}");
    fs::write(&current, "db-000001\n").expect("writable");
    assert_contains_all_data(dir.path(), "a manually repaired CURRENT file").await;
    // Without `CURRENT`, the first database is assumed to come from an interrupted first startup.
    fs::remove_file(&current).expect("removable");
    assert_contains_all_data(dir.path(), "a missing file").await;
    // If `CURRENT` is missing and the database is not the first one, startup must fail. Otherwise a
    // new empty database would be served instead of it.
    fs::remove_file(&current).expect("removable");
    let before = contents(&dir.path().join("db-000001"));
    fs::rename(dir.path().join("db-000001"), dir.path().join("db-000002")).expect("renamed");
    let rejected = open(dir.path()).err().expect("refused");
    assert!(matches!(rejected, OpenError::Incomplete(_)), "{rejected}");
    assert_eq!(contents(&dir.path().join("db-000002")).len(), before.len());
    assert!(!dir.path().join("db-000001").exists(), "a new database was created");
}

/// A database other than the current one may hold the only copy of its data, so only those listed
/// as removable in `CURRENT` are deleted.
#[tokio::test]
async fn startup_deletes_only_databases_marked_removable() {
    let dir = populated_dir().await;
    for name in ["db-000002", "db-000003"] {
        copy_dir(&dir.path().join("db-000001"), &dir.path().join(name)).expect("copied");
    }
    fs::create_dir_all(dir.path().join("checkpoints/00ff")).expect("a directory");
    fs::write(dir.path().join("CURRENT"), "db-000001\nremovable db-000002\n").expect("writable");
    // If the current database cannot be opened, the others may be the only remaining data.
    let manifest = dir.path().join("db-000001/CURRENT");
    let intact = fs::read(&manifest).expect("readable");
    fs::write(&manifest, "").expect("writable");
    assert!(open(dir.path()).is_err(), "the store opened without a manifest");
    assert!(
        dir.path().join("db-000002/CURRENT").exists()
            && dir.path().join("checkpoints/00ff").exists(),
        "leftovers were deleted although the store did not open"
    );
    fs::write(&manifest, intact).expect("writable");
    assert_contains_all_data(dir.path(), "with other databases present").await;
    assert!(
        !dir.path().join("db-000002").exists() && !dir.path().join("checkpoints").exists(),
        "leftovers from a crash were not deleted"
    );
    assert!(
        dir.path().join("db-000003/CURRENT").exists(),
        "a database that was not marked removable was deleted"
    );
}

/// Empties and deletes each file of a store in turn. Either all data is served, or startup reports
/// a problem and restoring the file fixes it.
#[tokio::test]
async fn startup_with_any_one_file_missing_loses_no_data() {
    let dir = populated_dir().await;
    let copies = TempDir::new().expect("a directory");
    for (number, (path, intact)) in contents(dir.path()).into_iter().enumerate() {
        for emptied in [true, false] {
            let case =
                format!("{} {}", path.display(), if emptied { "emptied" } else { "removed" });
            let copy = copies.path().join(format!("{number}-{emptied}"));
            copy_dir(dir.path(), &copy).expect("copied");
            let file =
                copy.join(path.strip_prefix(dir.path()).expect("a path inside the directory"));
            if emptied { fs::write(&file, "") } else { fs::remove_file(&file) }
                .expect("the file should be emptied or deleted");
            // A store with a corrupt SST file opens read-only, so check its state too.
            let is_healthy =
                open(&copy).is_ok_and(|store| store.status().state == StoreState::Ready);
            if !is_healthy {
                fs::write(&file, &intact).expect("the file should be restored");
            }
            assert_contains_all_data(&copy, &case).await;
        }
    }
}
