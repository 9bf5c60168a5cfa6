//! Tests that the log meets openraft's requirements and recovers correctly after a restart.

use std::sync::atomic::{AtomicUsize, Ordering};

use kvstore_embedded::{
    ChangeFeed, EmbeddedConfig,
    replication::{CommitRecord, KeyChange, NewState, RocksEngine},
};
use kvstore_storage::{Budget, MemoryPlan};
use kvstore_types::{FeedCursor, Key};
use openraft::{
    EntryPayload, RaftLogReader as _,
    entry::RaftEntry as _,
    storage::RaftLogStorageExt as _,
    testing::log::{StoreBuilder, Suite},
};
use tempfile::TempDir;

use super::*;
use crate::{
    raft::{quorum_log::QuorumLog, state_machine::StateMachine},
    raft_types::{RaftLogEntry, RaftProposal, Types, log_id},
};

const IDENTITY: &str = "0123456789abcdef0123456789abcdef";

fn open(dir: &Path) -> RaftLog {
    RaftLog::open(dir, IDENTITY, None, MemoryPlan::from_mb(256)).expect("a log")
}

fn blank_entries(term: u64, range: std::ops::Range<u64>) -> Vec<RaftLogEntry> {
    range.map(|index| RaftLogEntry::new(log_id(term, index), EntryPayload::Blank)).collect()
}

async fn terms(log: &mut RaftLog) -> Vec<(u64, u64)> {
    let entries = log.try_get_log_entries(0..1_000).await.expect("readable");
    entries.iter().map(|entry| (entry.log_id.leader_id.term, entry.log_id.index)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn truncated_entries_stay_deleted_after_restart() {
    use openraft::storage::RaftLogStorage as _;

    let dir = TempDir::new().expect("a directory");
    let mut log = open(dir.path());
    log.blocking_append(blank_entries(1, 0..10)).await.expect("written");
    log.truncate_after(Some(log_id(1, 4))).await.expect("truncated");
    log.blocking_append(blank_entries(2, 5..8)).await.expect("written");
    let expected = [(1, 0), (1, 1), (1, 2), (1, 3), (1, 4), (2, 5), (2, 6), (2, 7)];
    assert_eq!(terms(&mut log).await, expected);
    close(log);
    let mut log = open(dir.path());
    assert_eq!(terms(&mut log).await, expected, "after a restart");
    log.purge(log_id(1, 3)).await.expect("purged");
    assert_eq!(terms(&mut log).await, expected[4..], "after entries were purged");
}

/// A corrupt last record must not be discarded as a torn write, because it may contain a write that
/// a majority acknowledged.
#[tokio::test(flavor = "multi_thread")]
async fn open_rejects_corrupt_last_record_or_missing_high_water_mark() {
    let open_error = |dir: &Path| match RaftLog::open(dir, IDENTITY, None, MemoryPlan::from_mb(256))
    {
        Err(error) => error.to_string(),
        Ok(_) => panic!("opening the log should have failed"),
    };
    let dir = TempDir::new().expect("a directory");
    let mut log = open(dir.path());
    log.blocking_append(blank_entries(1, 0..3)).await.expect("written");
    log.blocking_append(blank_entries(1, 3..4)).await.expect("written");
    close(log);
    let files = std::fs::read_dir(dir.path())
        .expect("a directory")
        .map(|file| file.expect("a file").path());
    let newest = files
        .filter(|file| file.extension().is_some_and(|extension| extension == "log"))
        .max()
        .expect("a log file");
    let intact = std::fs::read(&newest).expect("readable");
    let mut corrupt = intact.clone();
    *corrupt.iter_mut().rfind(|byte| **byte != 0).expect("a record") ^= 1;
    std::fs::write(&newest, &corrupt).expect("writable");
    assert!(open_error(dir.path()).contains("is missing entries that this node has acknowledged"));
    std::fs::write(&newest, &intact).expect("writable");
    let mut log = open(dir.path());
    assert_eq!(terms(&mut log).await.len(), 4);
    close(log);
    std::fs::remove_file(dir.path().join("MARK")).expect("removable");
    assert!(open_error(dir.path()).contains("MARK is missing"));
}

/// Drops the last handle and waits until the writer thread has closed its files.
fn close(log: RaftLog) {
    let writer = log.0.writer.lock().take().expect("a thread");
    drop(Arc::into_inner(log.0).expect("the last handle"));
    writer.join().expect("no panic");
}

/// Waits until the purged files are deleted. The writer thread deletes them, possibly after the
/// last handle is dropped.
fn wait_for_single_file(dir: &Path) {
    let is_log = |file: &std::fs::DirEntry| {
        file.path().extension().is_some_and(|extension| extension == "log")
    };
    let is_one = || Ok(std::fs::read_dir(dir)?.flatten().filter(is_log).count() == 1);
    kvstore_testkit::wait_until("the earlier files are deleted", Duration::from_secs(30), is_one)
        .expect("in time");
}

struct TestStoreBuilder(AtomicUsize, TempDir);

impl StoreBuilder<Types, RaftLog, StateMachine> for TestStoreBuilder {
    async fn build(&self) -> Result<((), RaftLog, StateMachine), openraft::StorageError<Types>> {
        let dir = self.1.path().join(self.0.fetch_add(1, Ordering::Relaxed).to_string());
        let (mut log, config) =
            (None, EmbeddedConfig { memory: MemoryPlan::from_mb(64), ..EmbeddedConfig::new(&dir) });
        let engine = RocksEngine::open_cluster_node(&config, &mut |context| {
            let opened = open(&context.root.join("raft"));
            let feed = Arc::new(ChangeFeed::new(
                Arc::new(opened.clone()),
                FeedCursor::default(),
                Budget::default(),
            ));
            log = Some((opened.clone(), Arc::clone(&feed)));
            Ok(Arc::new(QuorumLog::new(feed, opened, Arc::default())))
        });
        let (log, feed) = log.expect("the log was opened");
        let state = StateMachine::new(Arc::new(engine.expect("an engine")), feed, Arc::default())
            .expect("a state machine");
        Ok(((), log, state))
    }
}

#[test]
fn openraft_storage_suite_passes() {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime");
    let builder = TestStoreBuilder(AtomicUsize::new(0), TempDir::new().expect("a directory"));
    runtime
        .block_on(async { tokio::spawn(async move { Suite::test_store(&builder).await }).await })
        .expect("no panic")
        .expect("the suite passes");
}

/// If files from before a snapshot counted as still needed, no file would be deleted and the log
/// would fill the disk.
#[tokio::test(flavor = "multi_thread")]
async fn files_from_before_a_snapshot_do_not_block_purging() {
    use openraft::storage::RaftLogStorage as _;

    let dir = TempDir::new().expect("a directory");
    // Each startup creates a new file.
    let mut log = open(dir.path());
    log.blocking_append(blank_entries(1, 0..3)).await.expect("written");
    close(log);
    let mut log = open(dir.path());
    log.purge(log_id(1, 100)).await.expect("purged");
    wait_for_single_file(dir.path());
    close(log);
    let mut log = open(dir.path());
    log.blocking_append(blank_entries(1, 101..104)).await.expect("written");
    wait_for_single_file(dir.path());
    close(log);
    for restart in 0..2 {
        let mut log = open(dir.path());
        log.blocking_append(blank_entries(1, 104 + restart..105 + restart)).await.expect("written");
        let first_end = log.contents().files().map(|file| file.end).find(|end| *end > 101);
        assert_eq!(first_end, Some(104), "the next purge boundary after restart {restart}");
        close(log);
    }
}

/// If the writer thread exited without recording the failure, the next vote would wait forever.
#[tokio::test(flavor = "multi_thread")]
async fn unawaited_write_error_fails_all_later_updates() {
    use openraft::storage::RaftLogStorage as _;

    let dir = TempDir::new().expect("a directory");
    let mut log = open(dir.path());
    log.blocking_append(blank_entries(1, 0..3)).await.expect("written");
    let mut progress = log.progress();
    *log.disk_fault().await = Some(io::ErrorKind::Other);
    log.purge(log_id(1, 2)).await.expect("queued");
    progress.changed().await.expect("the write is attempted");
    *log.disk_fault().await = None;
    let voted =
        tokio::time::timeout(Duration::from_secs(30), log.save_vote(&RaftVote::new(2, 1))).await;
    assert!(
        voted.expect("save_vote returns").is_err()
            && log.blocking_append(blank_entries(2, 2..3)).await.is_err()
    );
    assert!(
        log.failure().is_some_and(|failure| failure.contains("cannot write to the Raft log")),
        "{:?}",
        log.failure()
    );
}

/// Deletion must not wait for a successful append, because the append is itself waiting for disk
/// space.
#[tokio::test(flavor = "multi_thread")]
async fn purged_files_are_deleted_while_disk_is_full() {
    use openraft::storage::RaftLogStorage as _;

    let dir = TempDir::new().expect("a directory");
    let mut log = open(dir.path());
    log.blocking_append(blank_entries(1, 0..3)).await.expect("written");
    close(log);
    let mut log = open(dir.path());
    log.blocking_append(blank_entries(1, 3..6)).await.expect("written");
    *log.disk_fault().await = Some(io::ErrorKind::StorageFull);
    log.contents().append(blank_entries(1, 6..7), None);
    log.purge(log_id(1, 2)).await.expect("purged");
    let files = || {
        Ok(std::fs::read_dir(dir.path())?
            .flatten()
            .filter(|file| file.path().extension().is_some_and(|extension| extension == "log"))
            .count())
    };
    kvstore_testkit::wait_until("the first file is deleted", Duration::from_secs(30), || {
        files().map(|files| files == 1 && log.is_full())
    })
    .expect("in time");
    *log.disk_fault().await = None;
    log.blocking_append(blank_entries(1, 7..8))
        .await
        .expect("the append succeeds once there is disk space");
    close(log);
    assert_eq!(terms(&mut open(dir.path())).await, [3, 4, 5, 6, 7].map(|index| (1, index)));
}

/// In a replication message, an entry's index is derived from its position. A read that silently
/// started at a later entry would therefore give the entries the wrong indexes.
#[tokio::test(flavor = "multi_thread")]
async fn read_before_log_start_does_not_return_later_entries() {
    use futures_util::TryStreamExt as _;
    use openraft::storage::RaftLogStorage as _;

    let dir = TempDir::new().expect("a directory");
    let mut log = open(dir.path());
    log.blocking_append(blank_entries(1, 0..10)).await.expect("written");
    log.purge(log_id(1, 4)).await.expect("purged");
    assert!(log.read_chunk(4..10).is_err_and(|error| is_purged(&error)));
    assert!(
        log.entries_stream(4..10).await.try_collect::<Vec<_>>().await.is_err(),
        "the state machine should get an error"
    );
    assert!(log.limited_get_log_entries(4, 10).await.is_err(), "replication should get an error");
    assert_eq!(log.read_chunk(5..10).expect("readable").len(), 5);
}

/// The oldest remaining file starts at entry 6, but a later record in it truncates the log and
/// rewrites it from entry 3. Recovery must not assume that the log starts at entry 6, because
/// entries 3 to 5 would then be missing.
#[tokio::test(flavor = "multi_thread")]
async fn recovery_keeps_entries_that_replace_truncated_start_of_oldest_file() {
    use openraft::storage::RaftLogStorage as _;

    let dir = TempDir::new().expect("a directory");
    let mut log = open(dir.path());
    log.blocking_append(blank_entries(1, 0..6)).await.expect("written");
    close(log);
    let mut log = open(dir.path());
    log.blocking_append(blank_entries(1, 6..7)).await.expect("written");
    log.truncate_after(Some(log_id(1, 2))).await.expect("truncated");
    log.blocking_append(blank_entries(2, 3..8)).await.expect("written");
    log.purge(log_id(1, 2)).await.expect("purged");
    log.blocking_append(blank_entries(2, 8..9)).await.expect("written");
    wait_for_single_file(dir.path());
    close(log);
    assert_eq!(terms(&mut open(dir.path())).await, [3, 4, 5, 6, 7, 8].map(|index| (2, index)));
}

/// The followers can commit without the leader's disk, so without a limit every write would
/// accumulate in the leader's memory.
#[tokio::test(flavor = "multi_thread")]
async fn leader_with_stalled_sync_limits_unsynced_entries() {
    use futures_util::FutureExt as _;

    let dir = TempDir::new().expect("a directory");
    let log = open(dir.path());
    let stalled = log.disk_fault().await;
    let record =
        CommitRecord { meta: vec![("large".into(), vec![0; 1 << 19])], ..CommitRecord::default() };
    let proposal = RaftProposal::new(record.position, record);
    let mut appended = 0;
    while log.wait_for_capacity(1).now_or_never().is_some() {
        log.contents().append(
            vec![RaftLogEntry::new(log_id(1, appended), EntryPayload::Normal(proposal.clone()))],
            None,
        );
        log.0.state.changed.notify_all();
        appended += 1;
        assert!(
            appended * proposal.bytes() < 32 << 20,
            "{appended} entries are waiting for the disk"
        );
    }
    drop(stalled);
    assert!(
        tokio::time::timeout(Duration::from_secs(30), log.wait_for_capacity(1))
            .await
            .expect("capacity is available once the entries are written")
    );
}

/// A leader holds a chunk in memory for each follower, so chunks must be limited by size and not by
/// the number of records.
#[tokio::test(flavor = "multi_thread")]
async fn chunk_size_limit_applies_to_entries_in_files_and_in_memory() {
    let dir = TempDir::new().expect("a directory");
    let mut log = open(dir.path());
    let record =
        CommitRecord { meta: vec![("large".into(), vec![0; 1 << 20])], ..CommitRecord::default() };
    let proposal = RaftProposal::new(record.position, record);
    for index in 0..20 {
        log.blocking_append([RaftLogEntry::new(
            log_id(1, index),
            EntryPayload::Normal(proposal.clone()),
        )])
        .await
        .expect("written");
    }
    assert!(!log.contents().is_recent(0) && log.contents().is_recent(18));
    for index in 0..20 {
        let chunk = log.read_chunk(index..20).expect("readable");
        assert_eq!(chunk.iter().map(|entry| entry.log_id.index).collect::<Vec<_>>(), [index]);
    }
}

/// Returns a proposal with `changes` deletes and room for `capacity` of them.
fn deletes(changes: usize, capacity: usize) -> RaftProposal {
    let mut record = CommitRecord { keys: Vec::with_capacity(capacity), ..CommitRecord::default() };
    let key = Key::new("key").expect("a key");
    record.keys.resize(changes, KeyChange { key, before: None, after: NewState::Expired });
    RaftProposal::new(record.position, record)
}

/// A small change is many times larger in memory than in the log.
#[tokio::test(flavor = "multi_thread")]
async fn cache_limit_applies_to_the_decoded_size_of_entries() {
    for (changes, count) in [(1, 60_000), (1_000, 300)] {
        let dir = TempDir::new().expect("a directory");
        let mut log = open(dir.path());
        let payload = EntryPayload::Normal(deletes(changes, changes));
        let entries = (0..count).map(|index| RaftLogEntry::new(log_id(1, index), payload.clone()));
        log.blocking_append(entries.collect::<Vec<_>>()).await.expect("written");
        let cached = log.contents().read_recent(&(0..count)).1.len();
        let entry_bytes =
            size_of::<(RaftLogEntry, CommitRecord)>() + changes * size_of::<KeyChange>();
        let bytes = (cached * entry_bytes) as u64;
        assert!(
            (RECENT_BYTES_MAX / 3..=RECENT_BYTES_MAX).contains(&bytes),
            "{cached} entries with {changes} changes each use {bytes} bytes"
        );
    }
}

#[test]
fn proposal_keeps_no_room_for_keys_that_were_only_read() {
    assert_eq!(deletes(1, 1_000).record.keys.capacity(), 1);
}
