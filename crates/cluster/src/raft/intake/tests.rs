//! A follower's real Raft, log and state, with the test as its leader: backpressure, and the guards against faults of the library.

use std::{future::Future, path::Path, pin::pin, sync::Arc};

use kvstore_embedded::{
    ChangeFeed, EmbeddedConfig, Engine as _, ReadTier,
    replication::{After, CommitRecord, Found, KeyChange, Replica as _, RocksEngine},
};
use kvstore_storage::{Budget, MemoryPlan, Position};
use kvstore_types::{FeedCursor, FeedQuery, Key, Projection, Revision};
use openraft::{
    BasicNode, EntryPayload, RaftNetworkFactory as _, RaftNetworkV2 as _, entry::RaftEntry as _,
    network::RPCOption,
};
use tempfile::TempDir;

use super::*;
use crate::{
    membership::log_ends::LogEnds,
    raft::{
        quorum_log::QuorumLog,
        raft_types::{Entry, LogId, Proposal, SnapshotMeta, entry_id, log_id},
        state_machine::StateMachine,
    },
    snapshot::{SnapshotData, Snapshots},
    transport::{handshake::Secrets, network::Network, peers::Peers},
};

const DEADLINE: Duration = Duration::from_secs(60);
/// What must not happen is given so long. A loaded machine can hide a fault by that, and fail no sound run.
const A_WHILE: Duration = Duration::from_millis(300);

struct Follower {
    intake: Intake,
    engine: Arc<RocksEngine>,
    feed: Arc<ChangeFeed>,
    network: Network,
    state: StateMachine,
}

impl Follower {
    async fn start(dir: &Path) -> Self {
        let (mut opened, config) = (
            None,
            EmbeddedConfig {
                memory: MemoryPlan::from_mb(64),
                archive_hold_bytes: Some(0),
                ..EmbeddedConfig::new(dir)
            },
        );
        let engine = RocksEngine::open_member(&config, &mut |of| {
            let log =
                RaftLog::open(&of.root.join("raft"), of.identity, None, MemoryPlan::from_mb(256))
                    .expect("a log");
            let end = FeedCursor {
                record: of.applied.number,
                run: of.applied.run,
                ..FeedCursor::default()
            };
            let feed = Arc::new(ChangeFeed::new(Arc::new(log.clone()), end, Budget::default()));
            opened = Some((log.clone(), Arc::clone(&feed)));
            Ok(Arc::new(QuorumLog::new(feed, log, Arc::default())))
        });
        let (engine, (log, feed)) =
            (Arc::new(engine.expect("an engine")), opened.expect("it was opened"));
        let state = StateMachine::new(Arc::clone(&engine) as _, Arc::clone(&feed), Arc::default())
            .expect("a state");
        // A call that is sent never ends.
        let peers = Arc::new(Peers::new(
            1,
            Secrets::new("unused", None),
            Arc::new(|_| Box::pin(std::future::pending())),
            DEADLINE,
        ));
        let network = Network {
            peers,
            snapshots: Snapshots::new(Arc::clone(&engine) as _),
            log: log.clone(),
            log_ends: Arc::new(LogEnds::open(dir)),
        };
        let raft = Raft::new(1, Arc::default(), network.clone(), log.clone(), state.clone())
            .await
            .expect("Raft");
        Self { intake: Intake::new(raft, log, state.applied()), engine, feed, network, state }
    }

    /// Gives it entries that are committed, and waits until they are applied.
    async fn commit(&self, term: u64, entries: Vec<Entry>) {
        let last = entries.last().map(|entry| entry.log_id);
        self.intake
            .append(request(term, entry_id(self.engine.applied()), entries, last))
            .await
            .expect("taken");
        let mut applied = self.intake.applied.clone();
        in_time(applied.wait_for(|applied| Some(*applied) > last.map(|last| last.index)))
            .await
            .expect("applied");
    }

    fn snapshot(&self, last: LogId) -> Snapshot {
        let meta = SnapshotMeta { last_log_id: Some(last), ..SnapshotMeta::default() };
        Snapshot { meta, snapshot: SnapshotData::Live(self.network.snapshots.clone()) }
    }

    /// The keys of all changes, as a listener reads them from the log.
    fn changed_keys(&self) -> Vec<String> {
        let mut query = FeedQuery {
            after: FeedCursor::default(),
            prefix: "".into(),
            limit: 100,
            projection: Projection::Full,
        };
        let mut keys = Vec::new();
        while query.after != self.feed.end() {
            let page =
                self.feed.read(&query, &Found::default(), ReadTier::Disk).expect("readable").value;
            keys.extend(page.events.iter().map(|event| event.key().to_string()));
            query.after = page.next;
        }
        keys
    }
}

fn leader(term: u64) -> Vote {
    Vote::new_committed(term, 2)
}

fn request(
    term: u64,
    prev_log_id: Option<LogId>,
    entries: Vec<Entry>,
    leader_commit: Option<LogId>,
) -> AppendEntriesRequest<Types> {
    AppendEntriesRequest { vote: leader(term), prev_log_id, entries, leader_commit }
}

fn blank(term: u64, index: u64) -> Entry {
    Entry::new(log_id(term, index), EntryPayload::Blank)
}

/// An entry that deletes a key, decided at a revision.
fn delete(term: u64, index: u64, key: &str, revision: u64) -> Entry {
    let at = |revision| Position { revision: Revision(revision), ..Position::default() };
    let change = KeyChange {
        key: Key::new(key).expect("a key"),
        before: None,
        after: After::Deleted(Revision(revision + 1)),
    };
    let record =
        CommitRecord { position: at(revision + 1), keys: vec![change], ..CommitRecord::default() };
    Entry::new(log_id(term, index), EntryPayload::Normal(Proposal::new(at(revision), record)))
}

async fn in_time<T>(work: impl Future<Output = T>) -> T {
    timeout(DEADLINE, work).await.expect("in time")
}

/// Raft stood still, and neither voted nor answered until the disk had room.
#[tokio::test(flavor = "multi_thread")]
async fn a_state_machine_that_waits_does_not_stop_raft() {
    let dir = TempDir::new().expect("a directory");
    let node = Follower::start(dir.path()).await;
    let (go_on, waits) = tokio::sync::oneshot::channel::<()>();
    node.intake
        .raft
        .external_state_machine_request(|_| Box::pin(async { drop(waits.await) }))
        .await
        .expect("queued");
    let next = |index: u64| {
        request(
            1,
            index.checked_sub(1).map(|before| log_id(1, before)),
            vec![blank(1, index)],
            Some(log_id(1, index)),
        )
    };
    let mut taken = 0;
    let refusal = loop {
        match in_time(node.intake.append(next(taken))).await {
            Ok(_) => taken += 1,
            Err(refusal) => break refusal,
        }
    };
    assert!(refusal.contains("not applied yet"), "after {taken} entries: {refusal}");
    in_time(node.intake.raft.vote(openraft::raft::VoteRequest::new(Vote::new(1, 3), None)))
        .await
        .expect("an answer");
    drop(go_on);
    in_time(async { while node.intake.append(next(taken)).await.is_err() {} }).await;
}

/// The leader kept its log for the answer, until its own disk was full.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_with_a_full_disk_says_so() {
    let dir = TempDir::new().expect("a directory");
    let node = Follower::start(dir.path()).await;
    node.commit(1, vec![blank(1, 0)]).await;
    *node.intake.log.disk_fault().await = Some(std::io::ErrorKind::StorageFull);
    let append = || node.intake.append(request(1, Some(log_id(1, 0)), vec![blank(1, 1)], None));
    assert!(in_time(append()).await.is_err_and(|refusal| refusal.contains("no room")));
    *node.intake.log.disk_fault().await = None;
    in_time(async { while append().await.is_err() {} }).await;
}

/// The leader counted the node for entries that a power cut would have taken.
#[tokio::test(flavor = "multi_thread")]
async fn a_needless_copy_is_acknowledged_once_the_log_is_on_disk() {
    let dir = TempDir::new().expect("a directory");
    let node = Follower::start(dir.path()).await;
    node.commit(1, vec![blank(1, 0)]).await;
    let stalled = node.intake.log.disk_fault().await;
    let mut applied = node.intake.applied.clone();
    // Its link ends before the answer.
    tokio::select! {
        answer = node.intake.append(request(1, Some(log_id(1, 0)), vec![blank(1, 1)], Some(log_id(1, 1)))) => panic!("{answer:?}"),
        _ = applied.wait_for(|applied| *applied == 2) => {}
    }
    let mut install = pin!(node.intake.install(leader(1), node.snapshot(log_id(1, 1))));
    assert!(timeout(A_WHILE, &mut install).await.is_err(), "entry 1 is in memory alone");
    drop(stalled);
    assert_eq!(in_time(install).await, Ok(leader(1)));
}

/// Raft applies what its log has where a copy is queued behind a write of the log. So it gets no copy while one is under way.
#[tokio::test(flavor = "multi_thread")]
async fn no_entry_is_applied_ahead_of_a_copy() {
    let dirs = [0; 2].map(|_| TempDir::new().expect("a directory"));
    let (node, other) =
        (Follower::start(dirs[0].path()).await, Follower::start(dirs[1].path()).await);
    other.commit(1, (0..10).map(|index| blank(1, index)).collect()).await;
    node.commit(1, vec![blank(1, 0)]).await;
    let stalled = node.intake.log.disk_fault().await;
    let pending =
        node.intake.append(request(1, Some(log_id(1, 0)), vec![blank(1, 1), blank(1, 2)], None));
    assert!(timeout(A_WHILE, pending).await.is_err(), "the entries wait for the disk");
    let mut install = pin!(node.intake.install(leader(1), other.snapshot(log_id(1, 9))));
    assert!(timeout(A_WHILE, &mut install).await.is_err(), "the copy waits for them");
    let accepted = node
        .intake
        .raft
        .with_raft_state(|state| state.snapshot_meta.last_log_id)
        .await
        .expect("Raft runs");
    assert_eq!(
        (accepted, node.engine.applied().number),
        (None, 1),
        "Raft has no copy yet, and has not applied the entries"
    );
    drop(stalled);
    assert_eq!(in_time(install).await, Ok(leader(1)));
    node.commit(1, vec![blank(1, 10)]).await;
}

/// A follower would have applied an entry that the later term has overwritten.
#[tokio::test(flavor = "multi_thread")]
async fn an_old_term_with_the_commit_index_of_a_later_one_commits_nothing() {
    let dir = TempDir::new().expect("a directory");
    let mut node = Follower::start(dir.path()).await;
    node.commit(1, vec![blank(1, 0)]).await;
    let stale =
        || request(1, Some(log_id(1, 0)), vec![delete(1, 1, "overwritten", 0)], Some(log_id(3, 2)));
    node.intake.append(stale()).await.expect("taken");
    node.commit(3, vec![delete(3, 1, "committed", 0)]).await;
    assert_eq!(node.changed_keys(), ["committed"]);
    let mut connection = node.network.new_client(3, &BasicNode::new("http://n3")).await;
    let sent = connection.append_entries(stale(), RPCOption::new(DEADLINE)).await;
    assert!(
        sent.as_ref().is_err_and(|error| error.to_string().contains("term is over")),
        "a node in term 3 sent it: {sent:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_applied_from_a_misplaced_entry_on() {
    let dir = TempDir::new().expect("a directory");
    let node = Follower::start(dir.path()).await;
    let entries = [
        delete(1, 0, "first", 0),
        delete(1, 1, "decided on another state", 0),
        blank(1, 2),
        delete(1, 3, "last", 1),
    ];
    node.commit(1, entries[..1].to_vec()).await;
    node.intake
        .append(request(1, Some(log_id(1, 0)), entries[1..].to_vec(), Some(log_id(1, 3))))
        .await
        .expect("taken");
    node.intake
        .raft
        .wait(Some(DEADLINE))
        .applied_index(Some(3), "all entries reached the state machine")
        .await
        .expect("in time");
    assert_eq!((node.state.misplaced(), node.engine.applied().number), (Some(1), 1));
    assert_eq!(node.changed_keys(), ["first"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_cannot_read_an_entry_that_an_earlier_version_skipped() {
    let dir = TempDir::new().expect("a directory");
    let node = Follower::start(dir.path()).await;
    node.commit(1, vec![delete(1, 0, "first", 0)]).await;
    let cursor = node.feed.end();
    // The stored list begins with the index from which it is complete.
    let record =
        CommitRecord { meta: vec![("passed-over".into(), vec![0, 1])], ..node.engine.unchanged() };
    node.commit(
        1,
        vec![Entry::new(
            log_id(1, 1),
            EntryPayload::Normal(Proposal::new(node.engine.position(), record)),
        )],
    )
    .await;
    StateMachine::new(Arc::clone(&node.engine) as _, Arc::clone(&node.feed), Arc::default())
        .expect("a restart");
    let read = |after| {
        node.feed.read(
            &FeedQuery { after, prefix: "".into(), limit: 1, projection: Projection::Full },
            &Found::default(),
            ReadTier::Disk,
        )
    };
    assert!(matches!(read(cursor), Err(kvstore_storage::EngineError::Purged)));
    assert!(read(node.feed.end()).is_ok());
}
