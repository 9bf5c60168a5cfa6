//! Tests backpressure and the guarantees of openraft on which a follower relies. Each test acts as
//! the leader of a follower that has a real Raft instance, log and state machine.

use std::{future::Future, path::Path, pin::pin, sync::Arc};

use kvstore_embedded::{
    ChangeFeed, EmbeddedConfig, Engine as _, ReadTier,
    replication::{CommitRecord, KeyChange, MatchingRecords, NewState, Replica as _, RocksEngine},
};
use kvstore_storage::{Budget, MemoryPlan, Position};
use kvstore_types::{FeedCursor, FeedQuery, Key, Projection, Revision};
use openraft::{EntryPayload, entry::RaftEntry as _};
use tempfile::TempDir;

use super::*;
use crate::{
    raft::{
        log_ends::LogEnds,
        network::PeerNetwork,
        quorum_log::QuorumLog,
        snapshot::{SnapshotData, SnapshotManager},
        state_machine::StateMachine,
        timing::RaftTiming,
    },
    raft_types::{LogId, RaftLogEntry, RaftProposal, SnapshotMeta, entry_id, log_id},
    transport::{handshake::HandshakeSecrets, peers::Peers},
};

const DEADLINE: Duration = Duration::from_secs(60);
/// How long a test waits to confirm that something does not happen. On a loaded machine this can
/// hide a bug, but it cannot cause a false failure.
const OBSERVATION_PERIOD: Duration = Duration::from_millis(300);

struct TestFollower {
    receiver: ReplicationReceiver,
    engine: Arc<RocksEngine>,
    feed: Arc<ChangeFeed>,
    network: PeerNetwork,
    state: StateMachine,
}

impl TestFollower {
    async fn start(dir: &Path) -> Self {
        let (mut opened, config) = (
            None,
            EmbeddedConfig {
                memory: MemoryPlan::from_mb(64),
                archive_retention_bytes: Some(0),
                ..EmbeddedConfig::new(dir)
            },
        );
        let engine = RocksEngine::open_cluster_node(&config, &mut |context| {
            let log = RaftLog::open(
                &context.root.join("raft"),
                context.identity,
                None,
                MemoryPlan::from_mb(256),
            )
            .expect("a log");
            let end = FeedCursor {
                record: context.applied.number,
                run: context.applied.incarnation,
                ..FeedCursor::default()
            };
            let feed = Arc::new(ChangeFeed::new(Arc::new(log.clone()), end, Budget::default()));
            opened = Some((log.clone(), Arc::clone(&feed)));
            Ok(Arc::new(QuorumLog::new(feed, log, Arc::default())))
        });
        let (engine, (log, feed)) = (
            Arc::new(engine.expect("an engine")),
            opened.expect("the log should have been opened"),
        );
        let state = StateMachine::new(Arc::clone(&engine) as _, Arc::clone(&feed), Arc::default())
            .expect("a state");
        // Outgoing requests never complete.
        let peers = Arc::new(Peers::new(
            1,
            HandshakeSecrets::new("unused", None),
            Arc::new(|_| Box::pin(std::future::pending())),
            DEADLINE,
        ));
        let network = PeerNetwork {
            peers,
            snapshots: SnapshotManager::new(Arc::clone(&engine) as _),
            log: log.clone(),
            log_ends: Arc::new(LogEnds::open(dir)),
            timeout: DEADLINE,
        };
        let config = RaftTiming { election: Duration::from_secs(1) }.raft_config().expect("valid");
        let raft =
            Raft::new(1, config, network.clone(), log.clone(), state.clone()).await.expect("Raft");
        Self {
            receiver: ReplicationReceiver::new(raft, log, state.applied()),
            engine,
            feed,
            network,
            state,
        }
    }

    /// Appends committed entries and waits until they are applied.
    async fn commit(&self, term: u64, entries: Vec<RaftLogEntry>) {
        let last = entries.last().map(|entry| entry.log_id);
        self.receiver
            .append(request(term, entry_id(self.engine.applied()), entries, last))
            .await
            .expect("taken")
            .expect("accepted");
        let mut applied = self.receiver.applied.clone();
        with_timeout(applied.wait_for(|applied| Some(*applied) > last.map(|last| last.index)))
            .await
            .expect("applied");
    }

    fn snapshot(&self, last: LogId) -> RaftSnapshot {
        let meta = SnapshotMeta { last_log_id: Some(last), ..SnapshotMeta::default() };
        RaftSnapshot { meta, snapshot: SnapshotData::Live(self.network.snapshots.clone()) }
    }

    /// Returns the keys of all changes, as a watcher would read them from the log.
    fn changed_keys(&self) -> Vec<String> {
        let mut query = FeedQuery {
            after: FeedCursor::default(),
            prefix: "".into(),
            limit: 100,
            projection: Projection::Full,
        };
        let mut keys = Vec::new();
        while query.after != self.feed.end() {
            let page = self
                .feed
                .read(&query, &MatchingRecords::default(), ReadTier::Disk)
                .expect("readable")
                .value;
            keys.extend(page.events.iter().map(|event| event.key().to_string()));
            query.after = page.next;
        }
        keys
    }
}

fn leader(term: u64) -> RaftVote {
    RaftVote::new_committed(term, 2)
}

fn request(
    term: u64,
    prev_log_id: Option<LogId>,
    entries: Vec<RaftLogEntry>,
    leader_commit: Option<LogId>,
) -> AppendEntriesRequest<Types> {
    AppendEntriesRequest { vote: leader(term), prev_log_id, entries, leader_commit }
}

fn blank(term: u64, index: u64) -> RaftLogEntry {
    RaftLogEntry::new(log_id(term, index), EntryPayload::Blank)
}

/// Creates an entry that deletes `key` and was evaluated at `revision`.
fn delete(term: u64, index: u64, key: &str, revision: u64) -> RaftLogEntry {
    let at = |revision| Position { revision: Revision(revision), ..Position::default() };
    let change = KeyChange {
        key: Key::new(key).expect("a key"),
        before: None,
        after: NewState::Deleted(Revision(revision + 1)),
    };
    let record =
        CommitRecord { position: at(revision + 1), keys: vec![change], ..CommitRecord::default() };
    RaftLogEntry::new(
        log_id(term, index),
        EntryPayload::Normal(RaftProposal::new(at(revision), record)),
    )
}

async fn with_timeout<T>(work: impl Future<Output = T>) -> T {
    timeout(DEADLINE, work).await.expect("timed out")
}

/// Raft must keep voting and replying while the state machine is blocked, for example by a full
/// disk.
#[tokio::test(flavor = "multi_thread")]
async fn blocked_state_machine_does_not_stall_raft() {
    let dir = TempDir::new().expect("a directory");
    let node = TestFollower::start(dir.path()).await;
    let (unblock, blocked) = tokio::sync::oneshot::channel::<()>();
    node.receiver
        .raft
        .external_state_machine_request(|_| Box::pin(async { drop(blocked.await) }))
        .await
        .expect("queued");
    // The small entries would fill a bounded queue in Raft, and the large ones fill the cache.
    const SMALL_ENTRIES: u64 = 1_500;
    let large = CommitRecord {
        meta: vec![("large".into(), vec![0; 1 << 20])],
        ..node.engine.noop_record()
    };
    let large = EntryPayload::Normal(RaftProposal::new(node.engine.position(), large));
    let next = |index: u64| {
        let payload = if index < SMALL_ENTRIES { EntryPayload::Blank } else { large.clone() };
        request(
            1,
            index.checked_sub(1).map(|before| log_id(1, before)),
            vec![RaftLogEntry::new(log_id(1, index), payload)],
            Some(log_id(1, index)),
        )
    };
    let mut accepted = 0;
    let rejection = loop {
        match with_timeout(node.receiver.append(next(accepted))).await {
            Ok(_) => accepted += 1,
            Err(rejection) => break rejection,
        }
    };
    assert!(
        accepted > SMALL_ENTRIES && rejection.contains("has not applied earlier entries"),
        "after {accepted} entries: {rejection}"
    );
    with_timeout(
        node.receiver.raft.vote(openraft::raft::VoteRequest::new(RaftVote::new(1, 3), None)),
    )
    .await
    .expect("Raft should reply to the vote request");
    drop(unblock);
    with_timeout(async { while node.receiver.append(next(accepted)).await.is_err() {} }).await;
}

/// Otherwise, a slow disk on a node that the quorum needs would let the leader's lease expire, and
/// the leader would reject writes.
#[tokio::test(flavor = "multi_thread")]
async fn heartbeat_does_not_wait_for_later_entries() {
    let dir = TempDir::new().expect("a directory");
    let node = TestFollower::start(dir.path()).await;
    node.commit(1, vec![blank(1, 0)]).await;
    let synced = Some(log_id(1, 0));
    let _stalled = node.receiver.log.disk_fault().await;
    let mut pending = pin!(node.receiver.append(request(1, synced, vec![blank(1, 1)], None)));
    assert!(timeout(OBSERVATION_PERIOD, &mut pending).await.is_err(), "entry 1 is not synced");
    let heartbeat = node.receiver.pass_to_raft(request(1, synced, Vec::new(), synced));
    assert_eq!(with_timeout(heartbeat).await, Ok(Ok(synced)));
}

/// Without a rejection, the leader would retain its log while waiting for a reply, until its own
/// disk was full.
#[tokio::test(flavor = "multi_thread")]
async fn follower_with_full_disk_rejects_appends() {
    let dir = TempDir::new().expect("a directory");
    let node = TestFollower::start(dir.path()).await;
    node.commit(1, vec![blank(1, 0)]).await;
    *node.receiver.log.disk_fault().await = Some(std::io::ErrorKind::StorageFull);
    let append = || node.receiver.append(request(1, Some(log_id(1, 0)), vec![blank(1, 1)], None));
    assert!(
        with_timeout(append()).await.is_err_and(|rejection| rejection.contains("no disk space"))
    );
    *node.receiver.log.disk_fault().await = None;
    with_timeout(async { while append().await.is_err() {} }).await;
}

/// If the snapshot were acknowledged before the sync, the leader would count this node toward the
/// quorum for entries that a power failure could destroy.
#[tokio::test(flavor = "multi_thread")]
async fn redundant_snapshot_is_acknowledged_only_after_log_sync() {
    let dir = TempDir::new().expect("a directory");
    let node = TestFollower::start(dir.path()).await;
    node.commit(1, vec![blank(1, 0)]).await;
    let stalled = node.receiver.log.disk_fault().await;
    let mut applied = node.receiver.applied.clone();
    // Drop the request before the reply, as if its connection had closed.
    tokio::select! {
        reply = node.receiver.append(request(1, Some(log_id(1, 0)), vec![blank(1, 1)], Some(log_id(1, 1)))) => panic!("{reply:?}"),
        _ = applied.wait_for(|applied| *applied == 2) => {}
    }
    let mut install = pin!(node.receiver.install(leader(1), node.snapshot(log_id(1, 1))));
    assert!(timeout(OBSERVATION_PERIOD, &mut install).await.is_err(), "entry 1 is only in memory");
    drop(stalled);
    assert_eq!(with_timeout(install).await, Ok(leader(1)));
}

/// The entries that a snapshot overtakes may never have been committed.
#[tokio::test(flavor = "multi_thread")]
async fn pending_entries_are_not_applied_before_a_snapshot() {
    let dirs = [0; 2].map(|_| TempDir::new().expect("a directory"));
    let (node, other) =
        (TestFollower::start(dirs[0].path()).await, TestFollower::start(dirs[1].path()).await);
    other.commit(1, (0..10).map(|index| blank(1, index)).collect()).await;
    node.commit(1, vec![blank(1, 0)]).await;
    let stalled = node.receiver.log.disk_fault().await;
    let pending =
        node.receiver.append(request(1, Some(log_id(1, 0)), vec![blank(1, 1), blank(1, 2)], None));
    assert!(
        timeout(OBSERVATION_PERIOD, pending).await.is_err(),
        "the entries must wait for the disk"
    );
    let mut applied = node.receiver.applied.clone();
    let (installed, first_change) = tokio::join!(
        with_timeout(node.receiver.install(leader(1), other.snapshot(log_id(1, 9)))),
        async { applied.wait_for(|applied| *applied > 1).await.map(|applied| *applied) }
    );
    assert_eq!((installed, first_change.ok()), (Ok(leader(1)), Some(10)));
    drop(stalled);
    node.commit(1, vec![blank(1, 10)]).await;
}

/// After a crash, Raft would refuse to start with a snapshot and a log that contradict each other.
#[tokio::test(flavor = "multi_thread")]
async fn snapshot_is_installed_only_after_conflicting_entries_have_left_the_disk() {
    let dirs = [0; 2].map(|_| TempDir::new().expect("a directory"));
    let (node, other) =
        (TestFollower::start(dirs[0].path()).await, TestFollower::start(dirs[1].path()).await);
    other.commit(2, vec![blank(1, 0), blank(2, 1)]).await;
    node.commit(1, vec![blank(1, 0)]).await;
    let uncommitted = request(1, Some(log_id(1, 0)), vec![blank(1, 1), blank(1, 2)], None);
    for request in [uncommitted, request(2, None, Vec::new(), None)] {
        node.receiver.append(request).await.expect("taken").expect("accepted");
    }
    let stalled = node.receiver.log.disk_fault().await;
    let mut install = pin!(node.receiver.install(leader(2), other.snapshot(log_id(2, 1))));
    assert!(timeout(OBSERVATION_PERIOD * 5, &mut install).await.is_err(), "the log is not synced");
    assert_eq!(node.engine.applied().number, 1);
    drop(stalled);
    assert_eq!(with_timeout(install).await, Ok(leader(2)));
}

/// If the commit index were accepted, a follower would apply an entry that the later term has
/// overwritten.
#[tokio::test(flavor = "multi_thread")]
async fn stale_term_with_later_commit_index_commits_nothing() {
    let dir = TempDir::new().expect("a directory");
    let node = TestFollower::start(dir.path()).await;
    node.commit(1, vec![blank(1, 0)]).await;
    let stale =
        request(1, Some(log_id(1, 0)), vec![delete(1, 1, "overwritten", 0)], Some(log_id(3, 2)));
    node.receiver.append(stale).await.expect("taken").expect("accepted");
    node.commit(3, vec![delete(3, 1, "committed", 0)]).await;
    assert_eq!(node.changed_keys(), ["committed"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn applying_stops_at_entry_evaluated_on_different_state() {
    let dir = TempDir::new().expect("a directory");
    let node = TestFollower::start(dir.path()).await;
    let entries = [
        delete(1, 0, "first", 0),
        delete(1, 1, "evaluated on another state", 0),
        blank(1, 2),
        delete(1, 3, "last", 1),
    ];
    node.commit(1, entries[..1].to_vec()).await;
    node.receiver
        .append(request(1, Some(log_id(1, 0)), entries[1..].to_vec(), Some(log_id(1, 3))))
        .await
        .expect("taken")
        .expect("accepted");
    node.receiver
        .raft
        .wait(Some(DEADLINE))
        .applied_index(Some(3), "all entries reached the state machine")
        .await
        .expect("timed out");
    assert_eq!((node.state.diverged_at(), node.engine.applied().number), (Some(1), 1));
    assert_eq!(node.changed_keys(), ["first"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_cannot_read_an_entry_that_an_earlier_version_skipped() {
    let dir = TempDir::new().expect("a directory");
    let node = TestFollower::start(dir.path()).await;
    node.commit(1, vec![delete(1, 0, "first", 0)]).await;
    let cursor = node.feed.end();
    // The first number is the index from which skipped entries were tracked. The remaining numbers
    // are the indexes of the skipped entries.
    let record = CommitRecord {
        meta: vec![("passed-over".into(), vec![0, 1])],
        ..node.engine.noop_record()
    };
    node.commit(
        1,
        vec![RaftLogEntry::new(
            log_id(1, 1),
            EntryPayload::Normal(RaftProposal::new(node.engine.position(), record)),
        )],
    )
    .await;
    StateMachine::new(Arc::clone(&node.engine) as _, Arc::clone(&node.feed), Arc::default())
        .expect("a restart");
    let read = |after| {
        node.feed.read(
            &FeedQuery { after, prefix: "".into(), limit: 1, projection: Projection::Full },
            &MatchingRecords::default(),
            ReadTier::Disk,
        )
    };
    assert!(matches!(read(cursor), Err(kvstore_storage::EngineError::Purged)));
    assert!(read(node.feed.end()).is_ok());
}
