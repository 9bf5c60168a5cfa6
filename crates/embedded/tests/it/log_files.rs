//! Log files that are gone or damaged: their writes are missed, and not taken for "nothing to replay".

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

/// What `kill -9` leaves after some writes: the files as they are, with all that was written in the log.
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

/// The log files that hold something.
fn logs(data: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(data.join("db-000001/wal"))
        .expect("a log")
        .map(|file| file.expect("a file").path());
    let logs: Vec<_> =
        files.filter(|path| fs::metadata(path).is_ok_and(|file| file.len() > 0)).collect();
    assert!(!logs.is_empty(), "no log holds anything");
    logs
}

fn startup_error(data: &Path, case: &str) -> String {
    let error = open(data).err();
    assert!(
        matches!(error, Some(OpenError::Incomplete(_))),
        "{case}: the start ended with {error:?}"
    );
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
                reason.contains("up to revision 20") && reason.contains("end at revision 0"),
                "{reason}"
            );
            assert!(reason.contains(&data.join("ACCEPT_LOSS").display().to_string()), "{reason}");
        }
        // Whoever only moved it away has lost nothing by the tries.
        fs::copy(&saved_log, log).expect("put back");
        let store = open(&data).expect("all is there again");
        for number in 0..WRITES {
            assert!(contains_key(&store, number).await, "write {number} is gone");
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
        store.applied_revision() > Revision(20),
        "revisions go on at {}",
        store.applied_revision()
    );
    put(&store, "after").await;
    assert!(!data.join("ACCEPT_LOSS").exists(), "it would count for the next start too");
    close(store).await;
    close(open(&data).expect("nothing is missing any more")).await;
}

/// The mark was older than what was lost, and the revisions of that were given again to other writes.
#[tokio::test]
async fn revisions_lost_past_an_old_high_water_mark_are_not_reused() {
    let dir = TempDir::new().expect("a directory");
    let (served, data) = (dir.path().join("served"), dir.path().join("data"));
    let store = open(&served).expect("a new store");
    let mut mark = Vec::new();
    for number in 0..WRITES {
        if number == 3 {
            mark = fs::read(served.join("MARK")).expect("a mark");
        }
        put(&store, &format!("k{number}")).await;
    }
    copy_dir(&served, &data).expect("copied");
    close(store).await;
    let log = logs(&data).pop().expect("a log");
    let mut bytes = fs::read(&log).expect("readable");
    let at =
        bytes.windows(2).position(|key| key == b"k5").expect("the key of a write after the mark");
    bytes[at] ^= 1;
    fs::write(&log, bytes).expect("writable");
    fs::write(data.join("MARK"), mark).expect("an old mark");
    startup_error(&data, "acknowledged writes follow the damage");
    fs::write(data.join("ACCEPT_LOSS"), "").expect("accepted");
    let store = open(&data).expect("the loss was accepted");
    assert!(
        store.applied_revision() > Revision(WRITES as u64),
        "revisions go on at {}",
        store.applied_revision()
    );
    close(store).await;
}

/// Where no new mark could be written, as on a full disk, the acceptance stayed, and the next loss was accepted too.
#[tokio::test]
async fn accept_loss_applies_once_even_if_high_water_mark_is_unwritable() {
    let (_dir, data) = crashed_store().await;
    logs(&data).iter().for_each(|log| fs::remove_file(log).expect("lost"));
    fs::write(data.join("ACCEPT_LOSS"), "").expect("accepted");
    fs::create_dir(data.join("MARK.new")).expect("in the way of the new mark");
    close(open(&data).expect("the loss was accepted")).await;
    assert!(!data.join("ACCEPT_LOSS").exists(), "it would count for the next start too");
    close(open(&data).expect("nothing is missing any more")).await;
}

/// Damage to the last record looked like a write that was cut off, and was passed over.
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
        reason.contains("up to revision 20")
            && reason.contains(&format!("{} from offset", log.display())),
        "{reason}"
    );
    assert_eq!(fs::read(&log).expect("readable"), bytes, "the log was changed");
}

/// After a power loss the mark may be older than the log, and after a copy by hand there may be none.
#[tokio::test]
async fn old_or_missing_high_water_mark_does_not_prevent_startup() {
    for missing in [true, false] {
        let (_dir, data) = crashed_store().await;
        let mark = data.join("MARK");
        let newest = fs::read(&mark).expect("a mark");
        close(open(&data).expect("all is there")).await;
        let store = open(&data).expect("all is there");
        put(&store, "later").await;
        close(store).await;
        if missing { fs::remove_file(&mark) } else { fs::write(&mark, &newest) }
            .expect("the mark of before");
        let store = open(&data).expect("the log goes further than the mark");
        assert!(contains_key(&store, WRITES - 1).await);
        close(store).await;
        assert!(mark.exists(), "no new mark was begun");
    }
}

/// After a clean stop the log is needed for nothing, and its files may go.
#[tokio::test]
async fn log_is_not_required_after_clean_shutdown() {
    let dir = TempDir::new().expect("a directory");
    for round in 0..3 {
        let store = open(dir.path()).unwrap_or_else(|error| panic!("round {round}: {error}"));
        put(&store, &format!("k{round}")).await;
        close(store).await;
        logs(dir.path()).iter().for_each(|log| fs::remove_file(log).expect("removable"));
    }
    let store = open(dir.path()).expect("all is in tables");
    assert!(contains_key(&store, 0).await && contains_key(&store, 2).await);
    close(store).await;
}
