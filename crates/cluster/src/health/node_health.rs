//! Determines this node's state and describes its problems, for operators, load balancers and other
//! nodes. It also ranks this node as a leader, for elections and leadership transfers. Nothing in
//! this module waits for a disk or a peer.
//!
//! A member's poll reply lists the nodes to which that member fails to connect, which is how this
//! node learns that others cannot reach it.

use std::{sync::Arc, time::Duration};

use kvstore_embedded::replication::{Replica, deliberate_bug};
use kvstore_storage::{RejectionReason, StoreState};
use parking_lot::Mutex;

use super::{
    availability::Availability, cluster_view::ClusterView, disk::DiskHealth,
    poll_replies::PollReplies,
};
use crate::{
    clock::ClusterClock,
    raft::{quorum_log::QuorumLog, state_machine::StateMachine, timing::RaftTiming},
    resources::Resources,
    role::lifecycle::Lifecycle,
    transport::node_status::{LeaderEligibility, PeerReport},
};

/// A callback that returns the reason why this node cannot accept new connections, or `None` if it
/// can.
pub type ListenerProblem = Arc<dyn Fn() -> Option<String> + Send + Sync>;

/// Judges this node's own condition.
pub(crate) struct NodeHealth<E: Replica> {
    /// The reason why the cluster cannot be bootstrapped yet.
    bootstrap_blocker: Mutex<Option<String>>,
    listener_problem: Option<ListenerProblem>,

    id: u64,
    engine: Arc<E>,
    log: Arc<QuorumLog>,
    state: StateMachine,
    clock: Arc<ClusterClock>,
    timing: RaftTiming,
    lifecycle: Arc<Lifecycle>,
    poll_replies: Arc<PollReplies>,
    view: Arc<ClusterView<E>>,
    availability: Arc<Availability<E>>,
}

impl<E: Replica> NodeHealth<E> {
    pub(crate) fn new(
        resources: &Resources<E>,
        lifecycle: &Arc<Lifecycle>,
        poll_replies: &Arc<PollReplies>,
        view: &Arc<ClusterView<E>>,
        availability: &Arc<Availability<E>>,
        listener_problem: Option<ListenerProblem>,
    ) -> Self {
        Self {
            bootstrap_blocker: Mutex::default(),
            listener_problem,
            id: resources.id,
            engine: Arc::clone(&resources.engine),
            log: Arc::clone(&resources.log),
            state: resources.state.clone(),
            clock: Arc::clone(&resources.clock),
            timing: resources.timing,
            lifecycle: Arc::clone(lifecycle),
            poll_replies: Arc::clone(poll_replies),
            view: Arc::clone(view),
            availability: Arc::clone(availability),
        }
    }

    /// Returns this node's state and a description of its problems.
    pub(crate) fn report(&self) -> (StoreState, Option<String>) {
        let disk = DiskHealth::check(&*self.engine, &self.log, self.timing);
        let is_excluded = self.lifecycle.exclusion().rejection_reason().is_some();
        let read_outage = if is_excluded {
            None
        } else {
            self.bootstrap_problem().or_else(|| self.read_outage())
        };

        let has_failed = self.state.failure().borrow().is_some();
        let state = if has_failed && disk.state == StoreState::Corrupt {
            StoreState::Corrupt
        } else if has_failed {
            StoreState::Failed
        } else if self.lifecycle.is_stopping() {
            StoreState::Stopping
        } else if is_excluded || read_outage.is_some() {
            StoreState::Unreachable
        } else {
            disk.state
        };
        if matches!(state, StoreState::Failed | StoreState::Stopping) {
            return (state, None);
        }

        let problems = [
            read_outage,
            self.lifecycle.exclusion().reason(),
            disk.problem,
            self.listener_problem().or_else(|| self.dial_problem()),
            self.clock.problem(),
        ];
        let problems: Vec<_> = problems.into_iter().flatten().collect();
        let description = if problems.is_empty() { None } else { Some(problems.join("; ")) };
        (state, description)
    }

    /// Returns the reason why linearizable reads fail on this node, if they do.
    fn read_outage(&self) -> Option<String> {
        if self.availability.is_ready() {
            return None;
        }
        if !self.view.sees_majority() {
            return Some(
                "the cluster has no leader: a majority of its nodes must be available".to_owned(),
            );
        }

        let replies = self.poll_replies.last_round();
        let round_trip = replies.iter().map(|reply| reply.round_trip).max().unwrap_or_default();
        // The sync time is passed as zero, because `DiskHealth` already reports a slow disk.
        Some(match self.timing.problem(round_trip, Duration::ZERO) {
            Some(problem) => format!("this node has no stable leader: {problem}"),
            None => format!("reads are failing: {}", self.availability.read_error()),
        })
    }

    fn listener_problem(&self) -> Option<String> {
        self.listener_problem.as_ref().and_then(|problem| problem())
    }

    fn dial_problem(&self) -> Option<String> {
        self.poll_replies.last_round().iter().find_map(|reply| {
            let PeerReport { url, dial_error, .. } = reply.node.peer(self.id)?;
            let error = dial_error.as_ref()?;

            let id = reply.node.id;
            let advice = "check this node's certificate and the firewalls of both nodes, or run \
                `kvstore cluster add NEW_URL` if the address has changed";
            Some(format!("node {id:016x} cannot connect to this node at {url} ({error}); {advice}"))
        })
    }

    /// Returns what the initial bootstrap of the cluster is waiting for, if anything.
    fn bootstrap_problem(&self) -> Option<String> {
        let blocker = self.bootstrap_blocker.lock().clone()?;
        // The number that identifies the cluster is 0 until the first entry is applied.
        let has_joined = self.log.cluster_number() != 0;
        if has_joined {
            return None;
        }

        Some(format!("waiting for the other nodes in order to bootstrap the cluster: {blocker}"))
    }

    /// Records why the cluster cannot be bootstrapped yet, and logs the reason if it has changed.
    pub(crate) fn report_bootstrap_blocker(&self, reason: &str) {
        let previous = self.bootstrap_blocker.lock().replace(reason.to_owned());
        if previous.as_deref() != Some(reason) {
            tracing::info!(reason, "waiting for the other nodes before bootstrapping the cluster");
        }
    }

    pub(crate) fn clear_bootstrap_blocker(&self) {
        *self.bootstrap_blocker.lock() = None;
    }

    /// Returns how suitable this node is as the leader.
    pub(crate) fn eligibility(&self) -> LeaderEligibility {
        let is_unreachable = self.is_unreachable_for_peers() || self.listener_problem().is_some();
        match self.lifecycle.unavailable_reason() {
            Some(RejectionReason::ShuttingDown) => return LeaderEligibility::CannotWrite,
            Some(_) => return LeaderEligibility::Excluded,
            None => {}
        }
        if self.lifecycle.has_resigned() {
            return LeaderEligibility::CannotWrite;
        }

        // These two bugs ignore the disk's condition.
        if deliberate_bug::is_enabled("leads-without-room")
            || deliberate_bug::is_enabled("gathers-unsynced-entries")
        {
            return LeaderEligibility::Eligible;
        }

        // The order from best to worst is `Eligible`, `Impaired`, `BelowReserve`, `CannotWrite` and
        // `Excluded`. `max` picks the worse value, so an unreachable node is at best impaired.
        let from_disk = DiskHealth::check(&*self.engine, &self.log, self.timing).eligibility;
        if is_unreachable { from_disk.max(LeaderEligibility::Impaired) } else { from_disk }
    }

    /// Returns whether other members report on this node, and none of them can connect to it.
    fn is_unreachable_for_peers(&self) -> bool {
        let replies = self.poll_replies.last_round();

        let mut has_report = false;
        for report in replies.iter().filter_map(|reply| reply.node.peer(self.id)) {
            if report.dial_error.is_none() {
                return false;
            }
            has_report = true;
        }
        has_report
    }
}
