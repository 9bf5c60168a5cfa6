//! Implements the `Store` trait for a cluster node.

mod operations;

use std::{
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use async_trait::async_trait;
use kvstore_embedded::{
    EmbeddedConfig,
    replication::{CLOSE_MS_MAX, EngineReader, Replica},
};
use kvstore_storage::{
    Clock, ClusterNode, Maintenance, RejectionReason, ReservedRead, SpaceClass, StartedRead, Store,
    StoreCapabilities, StoreError, StoreSnapshot, StoreStatus,
};
use kvstore_types::{
    Consistency, Entry, FeedCursor, FeedPage, FeedQuery, Key, Outcome, Page, Projection,
    RangeQuery, RestoreBatch, RestoreOutcome, Revision, Timestamp, WriteBatch,
};
use tokio::{
    runtime::Runtime,
    sync::watch,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::{
    bootstrap::catch_up,
    clock::ClusterClock,
    health::monitor::describe_metrics,
    member::{ListenerProblem, LocalMember},
    membership::{exclusion::ExclusionState, log_ends::LogEnds},
    raft::{
        leader::KnownLeader,
        quorum_log::QuorumLog,
        replication_receiver::ReplicationReceiver,
        state_machine::{Raft, StateMachine},
        timing::RaftTiming,
    },
    snapshot::SnapshotManager,
    transport::{
        handshake::HandshakeSecrets,
        network::PeerNetwork,
        peer_connection::BoxStream,
        peers::{PeerConnector, Peers},
    },
};

/// The time that shutdown allows for the last replies to reach other nodes.
const REPLY_DRAIN_DELAY: Duration = Duration::from_millis(100);

/// Accepts connections from other nodes.
pub type PeerAcceptor = Arc<dyn Fn(BoxStream) + Send + Sync>;

/// The settings that a node needs to bootstrap or join a cluster.
#[derive(Clone)]
pub struct MembershipSettings {
    /// The URLs of all initial nodes, including this one.
    pub nodes: Vec<String>,
    /// The shared secret that cluster nodes use to authenticate each other.
    pub secret: String,
    /// A second secret that is also accepted from other nodes during a rotation.
    pub secondary_secret: Option<String>,
    /// The reason why this node must not bootstrap a new cluster, if any. The node may still join
    /// an existing cluster.
    pub bootstrap_blocker: Option<String>,
    /// Reports listener problems, such as an expired certificate. The other nodes cannot detect
    /// these, because their existing connections keep working.
    pub listener_problem: Option<ListenerProblem>,
    /// Opens a connection to another node.
    pub connect: PeerConnector,
}

pub(crate) struct ClusterStore<E: Replica> {
    member: Arc<LocalMember<E>>,
    /// A dedicated runtime for Raft and its connections, so that client requests cannot delay
    /// heartbeats.
    runtime: Option<Runtime>,
}

impl<E: Replica> ClusterStore<E> {
    /// Starts Raft and the node's background tasks.
    pub(crate) fn start(
        id: u64,
        (engine, log): (Arc<E>, Arc<QuorumLog>),
        config: &EmbeddedConfig,
        membership: MembershipSettings,
        clock: Arc<dyn Clock>,
        timing: RaftTiming,
    ) -> io::Result<(Arc<Self>, PeerAcceptor)> {
        let (raft_log, log_ends) =
            (log.raft_log.clone(), Arc::new(LogEnds::open(&config.data_dir)));
        let MembershipSettings {
            nodes,
            secret,
            secondary_secret,
            bootstrap_blocker,
            listener_problem,
            connect,
        } = membership;
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .thread_name("raft")
            .enable_all()
            .build()?;
        let state = StateMachine::new(
            Arc::clone(&engine) as _,
            Arc::clone(&log.feed),
            Arc::clone(&log.proposals),
        )
        .map_err(io::Error::other)?;
        // Apply the committed entries here, because openraft would read 64 entries at a time
        // regardless of their size.
        catch_up(&*engine, &raft_log, &state, raft_log.committed_end())
            .map_err(io::Error::other)?;
        let peers = Arc::new(Peers::new(
            id,
            HandshakeSecrets::new(&secret, secondary_secret.as_deref()),
            connect,
            timing.connect(),
            Arc::clone(state.has_collections()),
        ));
        let snapshots = SnapshotManager::new(Arc::clone(&engine) as _);
        let network = PeerNetwork {
            peers: Arc::clone(&peers),
            snapshots: snapshots.clone(),
            log: raft_log.clone(),
            log_ends: Arc::clone(&log_ends),
            timeout: timing.election,
        };
        let create_raft = Raft::new(
            id,
            timing.raft_config().map_err(io::Error::other)?,
            network,
            raft_log,
            state.clone(),
        );
        // Use a separate thread, because the current thread may belong to another runtime, where
        // `block_on` is not allowed.
        let raft = std::thread::scope(|scope| scope.spawn(|| runtime.block_on(create_raft)).join());
        let raft =
            raft.map_err(|_| io::Error::other("Raft panicked"))?.map_err(io::Error::other)?;
        log.connect(raft.clone(), runtime.handle().clone());
        let member = Arc::new(LocalMember {
            id,
            reads: EngineReader::start(Arc::clone(&engine))?,
            receiver: ReplicationReceiver::new(raft.clone(), log.raft_log.clone(), state.applied()),
            engine,
            raft,
            log,
            state,
            peers,
            snapshots,
            contacts: Default::default(),
            exclusion: ExclusionState::open(&config.data_dir, id),
            log_ends,
            read_rounds: Default::default(),
            timing,
            bootstrap_blocker: Default::default(),
            checked_leader: Default::default(),
            changing_voters: Default::default(),
            quorum_shortage: Default::default(),
            clock: ClusterClock::new(clock),
            budget: config.budget.clone(),
            change_retention: config.change_retention,
            leader: watch::Sender::new(KnownLeader::None),
            writer: watch::Sender::new(None),
            forward_queues: Default::default(),
            write_gate: Default::default(),
            merge_queue: Default::default(),
            rejects_writes: Default::default(),
            revoking: Default::default(),
            started: Instant::now(),
            term_started: Instant::now().into(),
            has_resigned: Default::default(),
            stopping: CancellationToken::new(),
            configured_urls: nodes,
            listener_problem,
        });
        member.peers.endpoint.handler.get_or_init(|| Arc::downgrade(&member) as _);
        describe_metrics();
        let handle = runtime.handle().clone();
        let _enter = handle.enter();
        // This task is not canceled at shutdown, because it has to stop its writer first.
        tokio::spawn(Arc::clone(&member).run_writer_while_leader(config.reclaim_interval));
        member.spawn(LocalMember::track_leader);
        member.spawn(LocalMember::run_election_timer);
        member.spawn(LocalMember::transfer_when_impaired);
        member.spawn(|member| member.form_cluster(bootstrap_blocker));
        member.spawn(LocalMember::add_configured_nodes);
        member.spawn(LocalMember::watch_members);
        member.spawn(LocalMember::maintain_connections);
        member.spawn(LocalMember::run_maintenance);
        member.spawn(LocalMember::run_read_rounds);
        let (peers, handle) = (Arc::clone(&member.peers), handle.clone());
        let accept: PeerAcceptor =
            Arc::new(move |stream| drop(handle.spawn(Arc::clone(&peers).accept(stream))));
        Ok((Arc::new(Self { member, runtime: Some(runtime) }), accept))
    }

    /// Returns the time that is used for expiration. It is the timestamp of the last applied entry,
    /// so all nodes agree on it.
    fn now(&self) -> Timestamp {
        self.member.engine.position().stamp
    }

    async fn prepare_read(&self, consistency: Consistency) -> Result<Timestamp, StoreError> {
        if consistency != Consistency::Stale {
            self.member.wait_for_read_barrier().await?;
        } else if self.member.exclusion.has_diverged() {
            return Err(RejectionReason::NodeDiverged.into());
        }
        Ok(self.now())
    }
}

#[async_trait]
impl<E: Replica> Store for ClusterStore<E> {
    async fn read(
        &self,
        key: &Key,
        projection: Projection,
        consistency: Consistency,
    ) -> Result<Option<Entry>, StoreError> {
        // The access document, which lists the authentication tokens, stays readable. A diverged
        // node needs it to authenticate requests for the metrics that report its alarm.
        let is_exempt = consistency == Consistency::Stale && key.is_of_access_document();
        let now = if is_exempt { self.now() } else { self.prepare_read(consistency).await? };
        self.member.reads.read(key, projection, now).await
    }

    fn start_read<'a>(
        &'a self,
        key: &'a Key,
        projection: Projection,
        consistency: Consistency,
    ) -> StartedRead<'a> {
        if consistency == Consistency::Stale && !self.member.exclusion.has_diverged() {
            self.member.reads.read(key, projection, self.now())
        } else {
            StartedRead::Right(self.read(key, projection, consistency))
        }
    }

    async fn read_many(
        &self,
        keys: &[Key],
        consistency: Consistency,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        let now = self.prepare_read(consistency).await?;
        self.member.reads.read_many(keys, now).await
    }

    async fn read_each(
        &self,
        keys: &[&str],
        consistency: Consistency,
        visit: &mut kvstore_storage::ValueVisitor<'_>,
    ) -> Result<(), StoreError> {
        self.prepare_read(consistency).await?;
        self.member.reads.read_each(keys, || self.now(), visit).await
    }

    fn time(&self) -> Option<Timestamp> {
        let clock = &self.member.clock;
        Some(clock.now().unwrap_or_else(|| clock.local_clock.now()).max(self.now()))
    }

    async fn read_range(
        &self,
        scan: &RangeQuery,
        consistency: Consistency,
    ) -> Result<ReservedRead<Page>, StoreError> {
        let now = self.prepare_read(consistency).await?;
        self.member.reads.read_range(scan, now).await
    }

    async fn snapshot(&self) -> Result<Option<Arc<dyn StoreSnapshot>>, StoreError> {
        self.member.reads.snapshot(self.prepare_read(Consistency::Stale).await?).await
    }

    async fn write(&self, batch: Arc<WriteBatch>) -> Result<Outcome, StoreError> {
        let class = SpaceClass::of(&batch);
        self.member.write(batch, class).await
    }

    async fn write_as(
        &self,
        batch: Arc<WriteBatch>,
        class: SpaceClass,
    ) -> Result<Outcome, StoreError> {
        self.member.write(batch, class).await
    }

    async fn restore(&self, batch: Arc<RestoreBatch>) -> Result<RestoreOutcome, StoreError> {
        self.member.restore(batch).await
    }

    fn check_change_feed(&self) -> Result<(), StoreError> {
        let end = self.member.log.feed.end();
        // Until the cluster is bootstrapped, there is no history that a cursor could refer to.
        self.member
            .exclusion
            .rejection_reason()
            .or((end.store == 0).then_some(RejectionReason::NoLeader))
            .map_or(Ok(()), |reason| Err(reason.into()))
    }

    async fn changes_end(&self) -> Result<FeedCursor, StoreError> {
        self.check_change_feed().map(|()| self.member.log.feed.end())
    }

    async fn read_changes(
        &self,
        query: FeedQuery,
        wait: Duration,
    ) -> Result<ReservedRead<FeedPage>, StoreError> {
        // The cursor may come from a node that is ahead of this one.
        if query.after.record > self.member.log.feed.end().record {
            self.member.wait_for_read_barrier().await?;
        }

        tokio::select! {
            biased;
            reason = self.member.exclusion.wait_for_rejection() => Err(reason.into()),
            page = self.member.reads.changes(query, wait) => page,
        }
    }

    fn applied_revision(&self) -> Revision {
        self.member.engine.position().revision
    }

    fn capabilities(&self) -> StoreCapabilities {
        StoreCapabilities { store_wide_order: true, common_snapshot: true }
    }

    fn status(&self) -> StoreStatus {
        let (engine, (state, problem)) = (&self.member.engine, self.member.health());
        let disk = engine.disk_usage();

        StoreStatus {
            backend: engine.name(),
            state,
            problem,
            applied: self.applied_revision(),
            disk_free_bytes: disk.map(|disk| disk.free_bytes),
            disk_used_bytes: disk.map(|disk| disk.used_bytes),
            clock_ahead_micros: self.member.clock.ahead_micros(),
            damage: None,
            cache: None,
            cluster: Some(self.member.cluster_status()),
        }
    }

    async fn probe(&self) -> Result<Duration, StoreError> {
        self.member.reads.probe().await
    }

    async fn reject_waiting_writes(&self) {
        self.member.reject_waiting_writes().await;
    }

    async fn shutdown(&self) -> Result<(), StoreError> {
        let member = &self.member;
        member.has_resigned.store(true, Ordering::Relaxed);
        member.stopping.cancel();
        let writer = member.writer.borrow().clone();
        let finished = match writer {
            Some(writer) => writer.stop().await,
            None => Ok(()),
        };
        // A proposal cannot finish if the other nodes have stopped first. That is not a disk
        // failure, and the next leader decides the proposal's outcome.
        let awaits_quorum = !member.has_quorum_replied()
            && member.log.raft_log.sync_delay() < member.timing.stall();
        let finished = if awaits_quorum { Ok(()) } else { finished };
        member.record_log_ends(std::iter::empty());
        member.transfer_leadership().await;

        // Forwarded writes have completed, but their replies are still in flight. A node of an
        // earlier version would report an unknown outcome without them.
        tokio::time::sleep(REPLY_DRAIN_DELAY).await;
        member.peers.endpoint.close_all.cancel();
        member.log.stop();
        member.engine.stop_waiting();
        member.log.feed.close();
        finished?;

        // The result can be ignored, because Raft also reports any error to the tasks that are
        // waiting on it.
        let _ = timeout(Duration::from_millis(CLOSE_MS_MAX), member.raft.shutdown()).await;
        let member = Arc::clone(member);
        let flush = tokio::task::spawn_blocking(move || {
            member.log_ends.save();
            member.engine.flush()
        });
        match timeout(Duration::from_millis(CLOSE_MS_MAX), flush).await {
            Ok(Ok(flushed)) => {
                flushed.map_err(|error| RejectionReason::StoreFailed.caused_by(error))
            }
            Ok(Err(panicked)) => Err(RejectionReason::StoreFailed.caused_by(panicked)),
            Err(_) => Err(RejectionReason::StoreFailed.caused_by("the final flush timed out")),
        }
    }

    async fn failed(&self) -> String {
        // The channel stays open because the state machine owns its sender. This wait therefore
        // ends only if there is a failure.
        let mut failure = self.member.state.failure();
        let reason = failure.wait_for(Option::is_some).await.ok();
        reason.and_then(|reason| reason.clone()).unwrap_or_default()
    }

    fn cluster(&self) -> Option<&dyn ClusterNode> {
        Some(self)
    }

    fn maintenance(&self) -> Option<&dyn Maintenance> {
        Some(self)
    }
}

impl<E: Replica> Drop for ClusterStore<E> {
    fn drop(&mut self) {
        self.member.stopping.cancel();
        self.member.peers.endpoint.close_all.cancel();
        self.member.log.stop();
        self.member.engine.stop_waiting();
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
