//! Starts a cluster node: its state machine, its Raft instance and its background tasks.

use std::{io, sync::Arc};

use kvstore_embedded::{EmbeddedConfig, replication::Replica};
use kvstore_storage::Clock;
use tokio::runtime::{Handle, Runtime};

use super::{ClusterStore, MembershipSettings, PeerAcceptor};
use crate::{
    bootstrap::catch_up,
    clock::ClusterClock,
    health::gauges::describe_metrics,
    node::LocalMember,
    raft::{
        log_ends::LogEnds,
        members::Members,
        network::PeerNetwork,
        quorum_log::QuorumLog,
        replication_receiver::ReplicationReceiver,
        snapshot::SnapshotManager,
        state_machine::{Raft, StateMachine},
        timing::RaftTiming,
    },
    resources::Resources,
    transport::{handshake::HandshakeSecrets, peers::Peers},
};

impl<E: Replica> ClusterStore<E> {
    /// Starts Raft and the node's background tasks.
    pub(crate) fn start(
        id: u64,
        engine: Arc<E>,
        log: Arc<QuorumLog>,
        config: &EmbeddedConfig,
        membership: MembershipSettings,
        clock: Arc<dyn Clock>,
        timing: RaftTiming,
    ) -> io::Result<(Arc<Self>, PeerAcceptor)> {
        let log_ends = Arc::new(LogEnds::open(&config.data_dir));
        let runtime = build_runtime()?;
        let state = restore_state_machine(&engine, &log)?;

        let peers = Arc::new(Peers::new(
            id,
            HandshakeSecrets::new(&membership.secret, membership.secondary_secret.as_deref()),
            membership.connect,
            timing.connect(),
        ));
        let snapshots = SnapshotManager::new(Arc::clone(&engine) as _);
        let network = PeerNetwork {
            peers: Arc::clone(&peers),
            snapshots: snapshots.clone(),
            log: log.raft_log.clone(),
            log_ends: Arc::clone(&log_ends),
            timeout: timing.election,
        };

        let raft = start_raft(&runtime, id, timing, network, state.clone())?;
        log.connect(raft.clone(), runtime.handle().clone());

        let receiver =
            ReplicationReceiver::new(raft.clone(), log.raft_log.clone(), state.applied());
        let resources = Resources {
            id,
            engine,
            members: Members::new(id, raft.clone()),
            raft,
            log,
            state,
            peers,
            snapshots,
            receiver: Arc::new(receiver),
            log_ends,
            clock: Arc::new(ClusterClock::new(clock)),
            timing,
            budget: config.budget.clone(),
            cache_settings: config.cache.as_ref().map(ToString::to_string),
        };
        let member =
            LocalMember::new(resources, config, membership.nodes, membership.listener_problem)?;
        let member = Arc::new(member);
        member.resources.peers.endpoint.handler.get_or_init(|| Arc::downgrade(&member) as _);

        describe_metrics();
        member.spawn_tasks(&runtime, config.reclaim_interval, membership.bootstrap_blocker);

        let accept = peer_acceptor(Arc::clone(&member.resources.peers), runtime.handle().clone());
        Ok((Arc::new(Self { member, runtime: Some(runtime) }), accept))
    }
}

fn build_runtime() -> io::Result<Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .thread_name("raft")
        .enable_all()
        .build()
}

/// Creates the state machine and brings it up to the last entry that is known to be committed.
fn restore_state_machine<E: Replica>(engine: &Arc<E>, log: &QuorumLog) -> io::Result<StateMachine> {
    let replica = Arc::clone(engine);
    let state = StateMachine::new(replica, Arc::clone(&log.feed), Arc::clone(&log.proposals))
        .map_err(io::Error::other)?;

    // Apply the committed entries here, because openraft would read 64 entries at a time
    // regardless of their size.
    let committed_end = log.raft_log.committed_end();
    catch_up(&**engine, &log.raft_log, &state, committed_end).map_err(io::Error::other)?;
    Ok(state)
}

fn start_raft(
    runtime: &Runtime,
    id: u64,
    timing: RaftTiming,
    network: PeerNetwork,
    state: StateMachine,
) -> io::Result<Raft> {
    let config = timing.raft_config().map_err(io::Error::other)?;
    let raft_log = network.log.clone();
    let create_raft = Raft::new(id, config, network, raft_log, state);

    // Use a separate thread, because the current thread may belong to another runtime, where
    // `block_on` is not allowed.
    let created = std::thread::scope(|scope| scope.spawn(|| runtime.block_on(create_raft)).join());
    created.map_err(|_| io::Error::other("Raft panicked"))?.map_err(io::Error::other)
}

fn peer_acceptor(peers: Arc<Peers>, runtime: Handle) -> PeerAcceptor {
    Arc::new(move |stream| drop(runtime.spawn(Arc::clone(&peers).accept(stream))))
}
