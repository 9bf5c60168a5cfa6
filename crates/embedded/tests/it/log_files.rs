//! Tests that missing or corrupt log files are detected, and are not mistaken for a log with
//! nothing to replay.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use kvstore_conformance::{
    START,
    data_dirs::{config, copy_dir},
};
use kvstore_embedded::open_embedded;
use kvstore_storage::{ManualClock, OpenError, Store};
use kvstore_types::{Consistency, Item, Key, Mutation, Projection, Revision, WriteBatch};
use tempfile::TempDir;

const WRITES: usize = 20;
const LAST_REVISION: Revision = Revision(START.as_micros().cast_unsigned() + WRITES as u64 - 1);

fn open(dir: &Path) -> Result<Arc<dyn Store>, OpenError> {
    open_embedded(&config(dir, None), Arc::new(ManualClock::at(START)))
}

fn batch(key: &str) -> Arc<WriteBatch> {
    let item = Item {
        key: Key::new(key).expect("a key"),
        mutation: Mutation::Put { value: "v".into(), ttl: None },
        condition: None,
    };
    Arc::new(WriteBatch::new(vec![item], None).expect("a batch"))
}

async fn put(store: &Arc<dyn Store>, key: &str) {
    store.write(batch(key)).await.expect("acknowledged");
}

async fn contains_key(store: &Arc<dyn Store>, number: usize) -> bool {
    let key = Key::new(&format!("k{number}")).expect("a key");
    store
        .read(&key, Projection::Header, Consistency::Linearizable)
        .await
        .expect("readable")
        .is_some()
}

async fn close(store: Arc<dyn Store>) {
    store.shutdown().await.expect("flushed");
}

/// Returns a data directory as `kill -9` would leave it, with all writes still only in the log.
async fn crashed_store() -> (TempDir, PathBuf) {
    let dir = TempDir::new().expect("a directory");
    let (served, data) = (dir.path().join("served"), dir.path().join("data"));
    let store = open(&served).expect("a new store");
    for number in 0..WRITES {
        put(&store, &format!("k{number}")).await;
    }
    copy_dir(&served, &data).expect("copied");
    close(store).await;
    (dir, data)
}

/// Returns the non-empty log files.
fn logs(data: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(data.join("db-000001/wal"))
        .expect("a log")
        .map(|file| file.expect("a file").path());
    let logs: Vec<_> =
        files.filter(|path| fs::metadata(path).is_ok_and(|file| file.len() > 0)).collect();
    assert!(!logs.is_empty(), "all log files are empty");
    logs
}

fn startup_error(data: &Path, case: &str) -> String {
    let error = open(data).err();
    assert!(matches!(error, Some(OpenError::Incomplete(_))), "{case}: startup returned {error:?}");
    error.map_or_else(String::new, |error| error.to_string())
}

#[tokio::test]
async fn deleted_or_emptied_log_is_detected() {
    for emptied in [true, false] {
        let (dir, data) = crashed_store().await;
        let saved_log = dir.path().join("aside.log");
        let logs = logs(&data);
        let [log] = &logs[..] else { panic!("{logs:?}") };
        fs::copy(log, &saved_log).expect("copied");
        if emptied { fs::write(log, "") } else { fs::remove_file(log) }.expect("lost");
        for _ in 0..2 {
            let reason = startup_error(&data, if emptied { "emptied" } else { "deleted" });
            assert!(
                reason.contains(&format!("up to revision {LAST_REVISION} "))
                    && reason.contains("ends at revision 0"),
                "{reason}"
            );
            assert!(reason.contains(&data.join("ACCEPT_LOSS").display().to_string()), "{reason}");
        }
        // The failed startups changed nothing, so restoring the file recovers all writes.
        fs::copy(&saved_log, log).expect("the log should be restored");
        let store = open(&data).expect("the store should open with the restored log");
        for number in 0..WRITES {
            assert!(contains_key(&store, number).await, "write {number} is missing");
        }
        close(store).await;
    }
}

#[tokio::test]
async fn accept_loss_applies_once_and_revisions_are_not_reused() {
    let (_dir, data) = crashed_store().await;
    logs(&data).iter().for_each(|log| fs::remove_file(log).expect("lost"));
    fs::write(data.join("ACCEPT_LOSS"), "").expect("accepted");
    let store = open(&data).expect("the loss was accepted");
    assert!(!contains_key(&store, 0).await, "the log was lost");
    assert!(
        store.applied_revision() > LAST_REVISION,
        "revisions continue at {}",
        store.applied_revision()
    );
    put(&store, "after").await;
    assert!(
        !data.join("ACCEPT_LOSS").exists(),
        "ACCEPT_LOSS must not apply to the next startup too"
    );
    close(store).await;
    close(open(&data).expect("the store should open normally now")).await;
}

/// The lost writes may extend past an outdated high-water mark, and their revisions must not be
/// reused either.
#[tokio::test]
async fn revisions_lost_past_an_old_high_water_mark_are_not_reused() {
    let dir = TempDir::new().expect("a directory");
    let (served, data) = (dir.path().join("served"), dir.path().join("data"));
    let store = open(&served).expect("a new store");
    let mut mark = Vec::new();
    for number in 0..WRITES {
        if number == 3 {
            mark = fs::read(served.join("MARK")).expect("a high-water mark");
        }
        put(&store, &format!("k{number}")).await;
    }
    copy_dir(&served, &data).expect("copied");
    close(store).await;
    let log = logs(&data).pop().expect("a log");
    let mut bytes = fs::read(&log).expect("readable");
    let at = bytes
        .windows(2)
        .position(|key| key == b"k5")
        .expect("the key of a write after the high-water mark");
    bytes[at] ^= 1;
    fs::write(&log, bytes).expect("writable");
    fs::write(data.join("MARK"), mark).expect("an outdated high-water mark");
    startup_error(&data, "acknowledged writes follow the corruption");
    fs::write(data.join("ACCEPT_LOSS"), "").expect("accepted");
    let store = open(&data).expect("the loss was accepted");
    assert!(
        store.applied_revision() > LAST_REVISION,
        "revisions continue at {}",
        store.applied_revision()
    );
    close(store).await;
}

/// `ACCEPT_LOSS` must be deleted even if no new file for the high-water mark can be created, as on a
/// full disk. Otherwise a later loss would be accepted too.
#[tokio::test]
async fn accept_loss_applies_once_even_if_high_water_mark_is_unwritable() {
    let (_dir, data) = crashed_store().await;
    logs(&data).iter().for_each(|log| fs::remove_file(log).expect("lost"));
    fs::write(data.join("ACCEPT_LOSS"), "").expect("accepted");
    fs::create_dir(data.join("MARK.new")).expect("a directory that blocks the new high-water mark");
    close(open(&data).expect("the loss was accepted")).await;
    assert!(
        !data.join("ACCEPT_LOSS").exists(),
        "ACCEPT_LOSS must not apply to the next startup too"
    );
    close(open(&data).expect("the store should open normally now")).await;
}

/// Corruption of the last record looks like a torn write, but must not be ignored if the record was
/// acknowledged.
#[tokio::test]
async fn corrupt_acknowledged_last_record_fails_startup() {
    let (_dir, data) = crashed_store().await;
    let log = logs(&data).pop().expect("a log");
    let mut bytes = fs::read(&log).expect("readable");
    let end = bytes.iter().rposition(|byte| *byte != 0).expect("a record");
    bytes[end - 20] ^= 1;
    fs::write(&log, &bytes).expect("writable");
    let reason = startup_error(&data, "a flipped bit");
    assert!(
        reason.contains(&format!("up to revision {LAST_REVISION} "))
            && reason.contains(&format!("{} from offset", log.display())),
        "{reason}"
    );
    assert_eq!(fs::read(&log).expect("readable"), bytes, "the log was changed");
}

/// The high-water mark may lag behind the log after a power loss.
#[tokio::test]
async fn old_high_water_mark_does_not_prevent_startup() {
    let (_dir, data) = crashed_store().await;
    let mark = data.join("MARK");
    let old_mark = fs::read(&mark).expect("a high-water mark");
    close(open(&data).expect("the store should open")).await;
    let store = open(&data).expect("the store should open");
    put(&store, "later").await;
    close(store).await;

    fs::write(&mark, &old_mark).expect("the high-water mark should be reverted");
    let store = open(&data)
        .expect("the store should open although the log is ahead of the high-water mark");
    assert!(contains_key(&store, WRITES - 1).await);
    close(store).await;
}

#[tokio::test]
async fn high_water_mark_is_maintained_even_if_it_cannot_be_replaced() {
    let (dir, data) = crashed_store().await;
    fs::create_dir(data.join("MARK.new")).expect("a directory that blocks the new high-water mark");
    let store = open(&data).expect("the store should open");
    put(&store, "later").await;
    let copy = dir.path().join("copy");
    copy_dir(&data, &copy).expect("copied");
    close(store).await;

    fs::remove_file(logs(&copy).iter().max().expect("a log")).expect("lost");
    startup_error(&copy, "the newest log file is missing");
}

/// After a clean shutdown the log is not needed, so its files may be deleted.
#[tokio::test]
async fn log_is_not_required_after_clean_shutdown() {
    let dir = TempDir::new().expect("a directory");
    for round in 0..3 {
        let store = open(dir.path()).unwrap_or_else(|error| panic!("round {round}: {error}"));
        put(&store, &format!("k{round}")).await;
        close(store).await;
        logs(dir.path()).iter().for_each(|log| fs::remove_file(log).expect("removable"));
    }
    let store = open(dir.path()).expect("all data should have been flushed");
    assert!(contains_key(&store, 0).await && contains_key(&store, 2).await);
    close(store).await;
}
