//! Health monitoring: each node polls its peers and reports its own status and the status of the
//! cluster.
//!
//! The [`Poller`] is the only part of this folder that talks to other nodes. It fills
//! [`PollReplies`] and [`QuorumSpace`]. [`ClusterView`], [`Availability`] and [`NodeHealth`] derive
//! their responses from that state without waiting.

pub(crate) mod availability;
pub(crate) mod cluster_view;
mod disk;
pub(crate) mod gauges;
pub(crate) mod node_health;
pub(crate) mod poll_replies;
pub(crate) mod poller;
pub(crate) mod quorum_space;

use std::sync::Arc;

use kvstore_embedded::replication::Replica;

use self::{
    availability::Availability,
    cluster_view::ClusterView,
    node_health::{ListenerProblem, NodeHealth},
    poll_replies::PollReplies,
    poller::Poller,
    quorum_space::QuorumSpace,
};
use crate::{
    raft::read_rounds::ReadRounds,
    resources::Resources,
    role::{leadership::Leadership, lifecycle::Lifecycle},
};

/// The components that observe the nodes.
pub(crate) struct HealthComponents<E: Replica> {
    pub(crate) poll_replies: Arc<PollReplies>,
    pub(crate) view: Arc<ClusterView<E>>,
    pub(crate) availability: Arc<Availability<E>>,
    pub(crate) node_health: Arc<NodeHealth<E>>,
    pub(crate) quorum_space: Arc<QuorumSpace>,
    pub(crate) poller: Arc<Poller<E>>,
}

impl<E: Replica> HealthComponents<E> {
    pub(crate) fn new(
        resources: &Resources<E>,
        lifecycle: &Arc<Lifecycle>,
        leadership: &Arc<Leadership<E>>,
        read_rounds: &Arc<ReadRounds>,
        listener_problem: Option<ListenerProblem>,
    ) -> Self {
        let poll_replies = Arc::new(PollReplies::default());
        let view = Arc::new(ClusterView::new(resources, lifecycle, leadership, &poll_replies));
        let availability =
            Arc::new(Availability::new(resources, lifecycle, leadership, read_rounds, &view));
        let node_health = Arc::new(NodeHealth::new(
            resources,
            lifecycle,
            &poll_replies,
            &view,
            &availability,
            listener_problem,
        ));
        let quorum_space = Arc::new(QuorumSpace::new(resources, &poll_replies));
        let poller = Arc::new(Poller::new(
            resources,
            lifecycle,
            &poll_replies,
            &availability,
            &quorum_space,
        ));

        Self { poll_replies, view, availability, node_health, quorum_space, poller }
    }
}
