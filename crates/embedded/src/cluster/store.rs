//! `ClusterStore`: a Store over a `Member`.

use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use async_trait::async_trait;
use kvstore_storage::{
    Budget, Capabilities, Checkpoint, Clock, Held, MembershipChange, Reason, Status, Store, StoreError, StoreState, metrics,
};
use kvstore_types::{
    Consistency, Entry, FeedCursor, FeedPage, FeedQuery, Key, Outcome, Page, Projection, RangeQuery, RestoreBatch, RestoreOutcome,
    Revision, Timestamp, WriteBatch,
};
use openraft::Config;
use tokio::{runtime::Runtime, sync::watch, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{
    begin::catch_up,
    handshake::Secrets,
    intake::Intake,
    introduction::Contacts,
    link::BoxStream,
    member::Member,
    network::Network,
    peers::{Connect, Peers},
    proposals::Proposals,
    quorum_log::QuorumLog,
    raft_log::RaftLog,
    read_barrier::ReadBarrier,
    replica::Replica,
    snapshot::Snapshots,
    state_machine::{Raft, StateMachine},
};
use crate::{engine::WriteAvailability, limits::CLOSE_MS_MAX, mutant, reads::Reads};

/// Without a leader for so long, a node can't serve.
const LEADERLESS_MAX: Duration = Duration::from_secs(5);
/// The last answers to other nodes need so long.
const LAST_ANSWERS: Duration = Duration::from_millis(100);
const HOUSE_KEEPING_EVERY: Duration = Duration::from_secs(1);

/// Takes connections of other nodes.
pub type Accept = Arc<dyn Fn(BoxStream) + Send + Sync>;

/// What a node is made of, once its files are open.
pub(crate) struct Parts<E> {
    pub(crate) id: u64,
    pub(crate) engine: Arc<E>,
    pub(crate) log: Arc<QuorumLog>,
    pub(crate) raft_log: RaftLog,
    pub(crate) proposals: Arc<Proposals>,
    /// Memory for what is in flight.
    pub(crate) budget: Budget,
}

/// How a node is a part of its cluster.
#[derive(Clone)]
pub struct Membership {
    /// The URLs of all nodes that are to form it, this one included.
    pub nodes: Vec<String>,
    /// What all of them know, and nobody else.
    pub secret: String,
    /// A second secret that other nodes may have, while it is rotated.
    pub secret_also: Option<String>,
    /// The way to the others.
    pub connect: Connect,
}

pub(crate) struct ClusterStore<E: Replica> {
    member: Arc<Member<E>>,
    barrier: ReadBarrier,
    leaderless_since: watch::Receiver<Option<Instant>>,
    /// Raft and the links that it uses: requests must not keep it from sending heartbeats.
    runtime: Option<Runtime>,
}

fn config() -> Result<Arc<Config>, openraft::ConfigError> {
    let config = Config {
        cluster_name: "kvstore".into(),
        heartbeat_interval: 100,
        election_timeout_min: 250,
        election_timeout_max: 450,
        enable_pre_vote: Some(true),
        quorum_loss_probe_interval: Some(900),
        // Snapshots are made, and the log is purged, when this node says so.
        snapshot_policy: openraft::SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        // A node with an older copy of its directory must not end the leader.
        allow_log_reversion: Some(true),
        // This version of the library would lead on in the same term. What a majority had and this node had not written yet would be written
        // over then.
        enable_leader_restore: Some(mutant::is("leads-on-after-a-restart")),
        ..Config::default()
    };
    config.validate().map(Arc::new)
}

impl<E: Replica> ClusterStore<E> {
    /// Starts the node's part in the cluster.
    pub(crate) fn start(
        parts: Parts<E>,
        membership: Membership,
        clock: Arc<dyn Clock>,
        reclaim_every: Option<Duration>,
    ) -> io::Result<(Arc<Self>, Accept)> {
        let Parts { id, engine, log, raft_log, proposals, budget } = parts;
        let Membership { nodes, secret, secret_also, connect } = membership;
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).thread_name("raft").enable_all().build()?;
        let peers = Arc::new(Peers::new(id, Secrets::new(&secret, secret_also.as_deref()), connect));
        let state = StateMachine::new(Arc::clone(&engine) as _, Arc::clone(&log.feed), proposals, raft_log.passed_over())
            .map_err(io::Error::other)?;
        // The library would read 64 entries at once, however large they are.
        catch_up(&*engine, &raft_log, &state, raft_log.committed_end()).map_err(io::Error::other)?;
        let snapshots = Snapshots::new(Arc::clone(&engine) as _);
        let made = Raft::new(
            id,
            config().map_err(io::Error::other)?,
            Network { peers: Arc::clone(&peers), snapshots: snapshots.clone(), log: raft_log.clone() },
            raft_log,
            state.clone(),
        );
        // This may be a thread of another runtime, which must not wait for this one by itself.
        let raft = std::thread::scope(|scope| scope.spawn(|| runtime.block_on(made)).join());
        let raft = raft.map_err(|_| io::Error::other("Raft panicked"))?.map_err(io::Error::other)?;
        log.connect(raft.clone(), runtime.handle().clone());
        let member = Arc::new(Member {
            id,
            reads: Reads::start(Arc::clone(&engine))?,
            intake: Intake::new(raft.clone(), log.raft_log.clone(), state.applied()),
            engine,
            raft,
            log,
            state,
            peers,
            snapshots,
            contacts: Contacts::default(),
            clock,
            budget,
            leader: watch::Sender::default(),
            writer: watch::Sender::new(None),
            stopping: CancellationToken::new(),
            nodes,
        });
        member.peers.endpoint.handler.get_or_init(|| Arc::downgrade(&member) as _);
        let leaderless = watch::Sender::new(Some(Instant::now()));
        let leaderless_since = leaderless.subscribe();
        let _enter = runtime.enter();
        tokio::spawn(Arc::clone(&member).follow_leader());
        tokio::spawn(Arc::clone(&member).lead(reclaim_every));
        tokio::spawn(Arc::clone(&member).form());
        tokio::spawn(Arc::clone(&member).grow());
        tokio::spawn(keep_house(Arc::clone(&member), leaderless));
        let barrier = ReadBarrier::start(Arc::clone(&member));
        let (peers, handle) = (Arc::clone(&member.peers), runtime.handle().clone());
        let accept: Accept = Arc::new(move |stream| {
            let peers = Arc::clone(&peers);
            handle.spawn(async move { peers.accept(stream).await });
        });
        drop(_enter);
        Ok((Arc::new(Self { member, barrier, leaderless_since, runtime: Some(runtime) }), accept))
    }

    /// The time that expiry follows: that of the last entry, on which all nodes agree.
    fn now(&self) -> Timestamp {
        self.member.engine.position().stamp
    }

    async fn settle(&self, consistency: Consistency) -> Result<Timestamp, StoreError> {
        if consistency != Consistency::Stale {
            self.barrier.pass().await?;
        }
        Ok(self.now())
    }
}

/// Publishes gauges, looks after the disk and the log, and notes for how long there was no leader.
async fn keep_house<E: Replica>(member: Arc<Member<E>>, leaderless: watch::Sender<Option<Instant>>) {
    loop {
        let is_led = member.cluster_status().leader().is_some();
        leaderless.send_if_modified(|since| {
            let changes = since.is_none() != is_led;
            if changes {
                *since = (!is_led).then(Instant::now);
            }
            changes
        });
        let engine = Arc::clone(&member.engine);
        let looked = tokio::task::spawn_blocking(move || {
            metrics::publish(engine.stats());
            engine.look_after_disk()
        });
        if let Ok(Err(error)) = looked.await {
            tracing::warn!(%error, "the disk of this node takes no writes");
        }
        member.bound_log().await;
        member.ask_around().await;
        if let (Err(fatal), false) = (member.raft.is_initialized().await, member.stopping.is_cancelled()) {
            member.state.fail(fatal.to_string());
        }
        tokio::select! {
            () = tokio::time::sleep(HOUSE_KEEPING_EVERY) => {}
            () = member.stopping.cancelled() => return,
        }
    }
}

#[async_trait]
impl<E: Replica> Store for ClusterStore<E> {
    async fn read(&self, key: &Key, projection: Projection, consistency: Consistency) -> Result<Option<Entry>, StoreError> {
        let now = self.settle(consistency).await?;
        self.member.reads.read(key, projection, now).await
    }

    async fn read_many(&self, keys: &[Key], consistency: Consistency) -> Result<Held<Vec<Option<Entry>>>, StoreError> {
        let now = self.settle(consistency).await?;
        self.member.reads.read_many(keys, now).await
    }

    async fn read_range(&self, scan: &RangeQuery, consistency: Consistency) -> Result<Held<Page>, StoreError> {
        let now = self.settle(consistency).await?;
        self.member.reads.read_range(scan, now).await
    }

    async fn write(&self, batch: Arc<WriteBatch>) -> Result<Outcome, StoreError> {
        self.member.write(batch).await
    }

    async fn checkpoint(&self) -> Result<Checkpoint, StoreError> {
        self.barrier.pass().await?;
        self.member.reads.checkpoint().await
    }

    async fn restore(&self, batch: Arc<RestoreBatch>) -> Result<RestoreOutcome, StoreError> {
        self.member.restore(batch).await
    }

    async fn change_members(&self, change: MembershipChange) -> Result<(), StoreError> {
        self.member.change_members(&change).await
    }

    fn changes_end(&self) -> Result<FeedCursor, StoreError> {
        let end = self.member.log.feed.end();
        // There is no history that a cursor could belong to.
        if end.store == 0 { Err(Reason::NoLeader.into()) } else { Ok(end) }
    }

    async fn read_changes(&self, query: FeedQuery, wait: Duration) -> Result<Held<FeedPage>, StoreError> {
        // The place may come from a node that is ahead of this one.
        if query.after.record > self.member.log.feed.end().record {
            self.barrier.pass().await?;
        }
        self.member.reads.changes(query, wait).await
    }

    fn applied_revision(&self) -> Revision {
        self.member.engine.position().revision
    }

    fn identity(&self) -> Option<String> {
        self.member.engine.identity()
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { store_wide_order: true, common_snapshot: true }
    }

    fn status(&self) -> Status {
        let engine = &self.member.engine;
        let is_leaderless = self.leaderless_since.borrow().is_some_and(|since| since.elapsed() > LEADERLESS_MAX);
        let (state, problem) = match engine.room() {
            _ if self.member.state.failure().borrow().is_some() => (StoreState::Failed, None),
            _ if self.member.stopping.is_cancelled() => (StoreState::Stopping, None),
            _ if self.member.is_outside() => (StoreState::Unreachable, self.member.problem()),
            _ if is_leaderless => {
                (StoreState::Unreachable, Some("the cluster has no leader: a majority of its nodes must be there".to_owned()))
            }
            WriteAvailability::Enough => (StoreState::Ready, self.member.problem()),
            WriteAvailability::Low(shortage) | WriteAvailability::Full(shortage) => (StoreState::DiskFull, Some(shortage.to_string())),
            WriteAvailability::Damaged => (StoreState::Damaged, engine.damage()),
        };
        let disk = engine.disk();
        Status {
            backend: engine.name(),
            state,
            problem,
            applied: self.applied_revision(),
            disk_free_bytes: disk.map(|disk| disk.free_bytes),
            disk_used_bytes: disk.map(|disk| disk.used_bytes),
            cache: None,
            cluster: Some(self.member.cluster_status()),
        }
    }

    async fn probe(&self) -> Result<Duration, StoreError> {
        self.member.reads.probe().await
    }

    async fn shutdown(&self) -> Result<(), StoreError> {
        let member = &self.member;
        member.stopping.cancel();
        let writer = member.writer.borrow().clone();
        let finished = match writer {
            Some(writer) => writer.stop().await,
            None => Ok(()),
        };
        member.hand_over().await;
        // Writes that other nodes sent here are done, and their answers on the way: without them the clients are told "unknown".
        tokio::time::sleep(LAST_ANSWERS).await;
        member.peers.endpoint.hang_up.cancel();
        member.log.stop();
        member.engine.stop_waiting();
        member.log.feed.close();
        finished?;
        // It says how it ended to those who wait for it.
        let _ = timeout(Duration::from_millis(CLOSE_MS_MAX), member.raft.shutdown()).await;
        let engine = Arc::clone(&member.engine);
        let flush = tokio::task::spawn_blocking(move || engine.flush());
        match timeout(Duration::from_millis(CLOSE_MS_MAX), flush).await {
            Ok(Ok(flushed)) => flushed.map_err(|error| Reason::StoreFailed.caused_by(error)),
            Ok(Err(panicked)) => Err(Reason::StoreFailed.caused_by(panicked)),
            Err(_) => Err(Reason::StoreFailed.caused_by("the last flush does not end")),
        }
    }

    async fn failed(&self) -> String {
        let mut failure = self.member.state.failure();
        let reason = failure.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        match reason {
            Some(reason) => reason,
            None => std::future::pending().await,
        }
    }
}

impl<E: Replica> Drop for ClusterStore<E> {
    fn drop(&mut self) {
        self.member.stopping.cancel();
        self.member.peers.endpoint.hang_up.cancel();
        self.member.log.stop();
        self.member.engine.stop_waiting();
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
