//! A running cluster node. [`LocalMember`] composes the components, and keeps no other state.
//!
//! Work reaches the components in three ways: from this node's clients through `store`, from other
//! nodes through `request_handler`, and from the background loops in `tasks`.

mod request_handler;
mod status;
pub(crate) mod store;
mod tasks;

use std::{io, sync::Arc};

use kvstore_embedded::{
    EmbeddedConfig,
    replication::{EngineReader, Replica},
};

use crate::{
    elections::{timer::ElectionTimer, transfer::LeaderTransfer},
    health::{HealthComponents, node_health::ListenerProblem},
    log_retention::LogRetention,
    membership::MembershipComponents,
    raft::read_rounds::ReadRounds,
    read_barrier::ReadBarrier,
    resources::Resources,
    role::{exclusion::ExclusionState, leadership::Leadership, lifecycle::Lifecycle},
    writes::WriteComponents,
};

/// The components of this node. The crate's documentation lists what each one owns.
struct LocalMember<E: Replica> {
    reads: Arc<EngineReader<E>>,
    resources: Resources<E>,
    lifecycle: Arc<Lifecycle>,
    leadership: Arc<Leadership<E>>,
    health: HealthComponents<E>,
    read_barrier: Arc<ReadBarrier<E>>,
    election_timer: ElectionTimer<E>,
    transfer: Arc<LeaderTransfer<E>>,
    log_retention: LogRetention<E>,
    membership: MembershipComponents<E>,
    writes: WriteComponents<E>,
}

impl<E: Replica> LocalMember<E> {
    /// Creates the components. Each one can only depend on those that are created before it.
    fn new(
        resources: Resources<E>,
        config: &EmbeddedConfig,
        configured_urls: Vec<String>,
        listener_problem: Option<ListenerProblem>,
    ) -> io::Result<Self> {
        let reads = Arc::new(EngineReader::start(Arc::clone(&resources.engine))?);
        let exclusion = ExclusionState::open(&config.data_dir, resources.id);
        let lifecycle = Arc::new(Lifecycle::new(&resources, exclusion));
        let leadership = Arc::new(Leadership::new(&resources, &lifecycle));

        let read_rounds = Arc::new(ReadRounds::default());
        let health = HealthComponents::new(
            &resources,
            &lifecycle,
            &leadership,
            &read_rounds,
            listener_problem,
        );
        let read_barrier = Arc::new(ReadBarrier::new(
            &resources,
            &lifecycle,
            &leadership,
            &read_rounds,
            &health.availability,
        ));

        let election_timer = ElectionTimer::new(&resources, &leadership, &health.node_health);
        let transfer = Arc::new(LeaderTransfer::new(
            &resources,
            &leadership,
            &health.poll_replies,
            &health.node_health,
            &health.poller,
        ));
        let log_retention = LogRetention::new(&resources, config.change_retention);

        let membership = MembershipComponents::new(
            &resources,
            &lifecycle,
            &leadership,
            &health,
            &transfer,
            configured_urls,
        );
        let writes = WriteComponents::new(&resources, &reads, &lifecycle, &leadership, &health);

        Ok(Self {
            reads,
            resources,
            lifecycle,
            leadership,
            health,
            read_barrier,
            election_timer,
            transfer,
            log_retention,
            membership,
            writes,
        })
    }
}
