//! Reports the health of a node and its cluster to operators, load balancers and other nodes.
//! Nothing in this module waits for a disk or a peer.
//!
//! Each audience has its own view:
//!
//! - `health` returns this node's `StoreState` and a description of its problems.
//! - `eligibility` ranks this node as a leader, for elections and leadership transfers.
//! - `cluster_status` combines this node's health with the last poll responses of the other
//!   members.
//! - `node_status` is this node's own response to a poll.
//!
//! A node is *excluded* if it was removed from the cluster or its data has diverged. Each node
//! polls the other members in *rounds*, and a *contact* is the response of one member. A *dial* is
//! an attempt to connect to a node. Each response lists the dials that failed for its sender, which
//! is how this node learns that others cannot connect to it.

use std::{sync::atomic::Ordering, time::Duration};

use kvstore_embedded::{
    WriteAvailability,
    replication::{CommitLog as _, Replica, mutant},
};
use kvstore_storage::{
    ClusterStatus, MemberRole, MemberStatus, RejectionReason, StoreError, StoreState,
    limits::RESERVE_FREE_BYTES_MIN,
};
use openraft::async_runtime::WatchReceiver as _;

use super::node_status::{LeaderEligibility, NodeStatus, PeerReport};
use crate::{member::LocalMember, raft::leader::KnownLeader, transport::messages::VERSION};

/// The condition of this node's disk.
struct DiskHealth {
    state: StoreState,
    eligibility: LeaderEligibility,
    problem: Option<String>,
}

impl DiskHealth {
    const fn full(eligibility: LeaderEligibility, problem: String) -> Self {
        Self { state: StoreState::DiskFull, eligibility, problem: Some(problem) }
    }
}

impl<E: Replica> LocalMember<E> {
    /// Returns this node's state and a description of its problems.
    pub(crate) fn health(&self) -> (StoreState, Option<String>) {
        let disk = self.disk_health();
        let is_excluded = self.exclusion.rejection_reason().is_some();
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
        } else if self.stopping.is_cancelled() {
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
            self.exclusion.reason(),
            disk.problem,
            self.listener_problem().or_else(|| self.dial_problem()),
            self.clock.problem(),
        ];
        (state, problems.into_iter().flatten().reduce(|all, problem| format!("{all}; {problem}")))
    }

    /// Returns the reason why linearizable reads fail on this node, if they do.
    fn read_outage(&self) -> Option<String> {
        if self.is_ready() {
            return None;
        }
        if !self.sees_majority() {
            return Some(
                "the cluster has no leader: a majority of its nodes must be available".to_owned(),
            );
        }

        let contacts = self.contacts.last_round();
        let round_trip =
            contacts.iter().map(|contact| contact.round_trip).max().unwrap_or_default();
        // The sync time is passed as zero, because `disk_health` already reports a slow disk.
        Some(match self.timing.problem(round_trip, Duration::ZERO) {
            Some(problem) => format!("this node has no stable leader: {problem}"),
            None => format!("reads are failing: {}", self.read_error()),
        })
    }

    /// Returns how suitable this node is as the leader.
    pub(crate) fn eligibility(&self) -> LeaderEligibility {
        let is_unreachable = self.fails_all_dials() || self.listener_problem().is_some();
        match self.unavailable_reason() {
            Some(RejectionReason::ShuttingDown) => return LeaderEligibility::CannotWrite,
            Some(_) => return LeaderEligibility::Excluded,
            None => {}
        }
        if self.has_resigned.load(Ordering::Relaxed) {
            return LeaderEligibility::CannotWrite;
        }

        // A mutant is a deliberate bug that tests enable. These two ignore the disk's condition.
        if mutant::is_enabled("leads-without-room")
            || mutant::is_enabled("gathers-unsynced-entries")
        {
            return LeaderEligibility::Eligible;
        }

        // The order from best to worst is `Eligible`, `Impaired`, `BelowReserve`, `CannotWrite` and
        // `Excluded`. `max` picks the worse value, so an unreachable node is at best impaired.
        let from_disk = self.disk_health().eligibility;
        if is_unreachable { from_disk.max(LeaderEligibility::Impaired) } else { from_disk }
    }

    /// Returns whether other members report on this node, and none of them can connect to it.
    fn fails_all_dials(&self) -> bool {
        let contacts = self.contacts.last_round();
        let mut views = contacts.iter().filter_map(|contact| contact.node.peer(self.id)).peekable();
        views.peek().is_some() && views.all(|view| view.dial_error.is_some())
    }

    /// Returns the most severe condition of the disk.
    fn disk_health(&self) -> DiskHealth {
        use LeaderEligibility::{BelowReserve, CannotWrite, Eligible, Impaired};

        let delay = self.log.raft_log.sync_delay();
        let slow = self
            .timing
            .problem(Duration::ZERO, delay)
            .map(|problem| format!("check the disk: {problem}"));

        let availability = self.engine.write_availability();
        let last_write_shortage = self.engine.last_write_shortage();
        if matches!(availability, WriteAvailability::Corrupt) {
            let advice = "is corrupt or unreadable; check the disk and replace this node";
            let problem =
                Some(format!("{} {advice}", self.engine.corruption().unwrap_or_default()));
            return DiskHealth { state: StoreState::Corrupt, eligibility: CannotWrite, problem };
        }

        // In these three cases, a write is waiting for space or has failed for lack of space.
        if let WriteAvailability::Full(shortage) = &availability {
            return DiskHealth::full(CannotWrite, shortage.to_string());
        }
        if let Some(shortage) = last_write_shortage {
            return DiskHealth::full(CannotWrite, shortage.to_string());
        }
        if !self.log.has_space() {
            let problem = "no disk space for the Raft log; free up disk space";
            return DiskHealth::full(CannotWrite, problem.to_owned());
        }

        // Low space only rejects new data. The node can still append to its log and commit deletes.
        if let WriteAvailability::Low(shortage) = availability {
            // Below the reserve, even the writes that keep queue workers running are rejected.
            let is_below_reserve = self.engine.free_bytes() < RESERVE_FREE_BYTES_MIN;
            let eligibility = if is_below_reserve { BelowReserve } else { Impaired };
            return DiskHealth::full(eligibility, shortage.to_string());
        }

        if delay >= self.timing.stall() {
            DiskHealth { state: StoreState::Stalled, eligibility: CannotWrite, problem: slow }
        } else {
            DiskHealth { state: StoreState::Ready, eligibility: Eligible, problem: slow }
        }
    }

    fn listener_problem(&self) -> Option<String> {
        self.listener_problem.as_ref().and_then(|problem| problem())
    }

    fn dial_problem(&self) -> Option<String> {
        self.contacts.last_round().iter().find_map(|contact| {
            let PeerReport { url, dial_error, .. } = contact.node.peer(self.id)?;
            let error = dial_error.as_ref()?;

            let id = contact.node.id;
            let advice = "check this node's certificate and the firewalls of both nodes, or run \
                `kvstore cluster add NEW_URL` if the address has changed";
            Some(format!("node {id:016x} cannot connect to this node at {url} ({error}); {advice}"))
        })
    }

    /// Returns what the initial bootstrap of the cluster is waiting for, if anything.
    fn bootstrap_problem(&self) -> Option<String> {
        let blocker = self.bootstrap_blocker.lock().clone()?;
        // The cluster number is 0 until the first entry is applied.
        if self.cluster_number() != 0 {
            return None;
        }

        Some(format!("waiting for the other nodes in order to bootstrap the cluster: {blocker}"))
    }

    /// Returns the reason why this node cannot serve clients, regardless of which node is the
    /// leader.
    pub(crate) fn unavailable_reason(&self) -> Option<RejectionReason> {
        if self.stopping.is_cancelled() {
            return Some(RejectionReason::ShuttingDown);
        }
        self.exclusion
            .rejection_reason()
            .or_else(|| self.state.diverged_at().map(|_| RejectionReason::NodeDiverged))
    }

    /// Returns the error for a request that timed out waiting for the leader.
    pub(crate) fn leader_timeout_error(&self) -> StoreError {
        let leader = self.leader.borrow().clone();
        match leader {
            KnownLeader::None => RejectionReason::NoLeader.into(),
            KnownLeader::Remote { url, .. } if self.sees_majority() => {
                StoreError::from(RejectionReason::LeaderUnreachable).at_node(&url)
            }
            KnownLeader::Remote { .. } | KnownLeader::Local(_) => {
                RejectionReason::NoMajority.into()
            }
        }
    }

    /// Returns whether a majority of the voters is available, as far as this node can tell.
    pub(crate) fn sees_majority(&self) -> bool {
        self.cluster_view(None).has_majority()
    }

    /// Returns this node's view of the cluster.
    pub(crate) fn cluster_status(&self) -> ClusterStatus {
        self.cluster_view(Some(self.health()))
    }

    /// Like [`Self::cluster_status`], but reports this node's health only if it is passed in.
    /// [`Self::health`] depends on this view, so computing the health here would recurse.
    pub(crate) fn cluster_view(
        &self,
        mut own_health: Option<(StoreState, Option<String>)>,
    ) -> ClusterStatus {
        let metrics = self.raft.server_metrics().borrow_watched().clone();
        let voter_sets = metrics.membership_config.membership().get_joint_config().clone();
        // Raft's own view of the leader is out of date while Raft waits for a stalled disk.
        let has_leader = *self.leader.borrow() != KnownLeader::None;

        let mut nodes = Vec::new();
        for (&id, node) in metrics.membership_config.nodes() {
            let role = if has_leader && metrics.current_leader == Some(id) {
                MemberRole::Leader
            } else if voter_sets.iter().any(|voters| voters.contains(&id)) {
                MemberRole::Follower
            } else {
                MemberRole::Learner
            };

            let mut member = MemberStatus::not_contacted(id, node.addr.clone(), role);
            if id == self.id {
                self.fill_own_status(&mut member, own_health.take());
            } else {
                self.fill_peer_status(&mut member);
            }
            nodes.push(member);
        }
        // This node comes first.
        nodes.sort_by_key(|node| node.id != self.id);

        let mut status = ClusterStatus { term: self.log.raft_log.term(), nodes, voter_sets };
        // Raft remembers a leader that is unreachable or has lost its majority. `leader` returns
        // `None` for such a node, which is then shown as a follower.
        if status.leader().is_none() {
            for former in status.nodes.iter_mut().filter(|node| node.role == MemberRole::Leader) {
                former.role = MemberRole::Follower;
            }
        }
        status
    }

    fn fill_own_status(
        &self,
        member: &mut MemberStatus,
        health: Option<(StoreState, Option<String>)>,
    ) {
        member.last_contact = Some(Duration::ZERO);
        member.is_excluded = self.exclusion.rejection_reason().is_some();
        member.lag = self.contacts.lag(self.engine.applied().number);

        member.state = health.as_ref().map(|(state, _)| *state);
        member.problem = health.and_then(|(_, problem)| problem);
    }

    fn fill_peer_status(&self, member: &mut MemberStatus) {
        let contact = self.contacts.last(member.id);
        member.last_contact = contact.as_ref().map(|contact| contact.at.elapsed());
        member.lag = contact.as_ref().and_then(|contact| self.contacts.lag(contact.node.applied));

        if let Some(contact) = contact
            && member.is_reachable()
        {
            let node = &contact.node;
            member.state = Some(node.state);
            member.is_excluded = node.eligibility == LeaderEligibility::Excluded;
            member.problem = node.problem.clone();
            if member.problem.is_none() && node.state == StoreState::Stopping {
                member.problem = Some("the node is shutting down".to_owned());
            }
        } else {
            member.problem = Some(match self.peers.dial_error(member.id) {
                Some(cause) => format!("the node is not responding: {cause}"),
                None => "the node is not responding".to_owned(),
            });
        }
    }

    pub(crate) fn node_status(&self) -> NodeStatus {
        let ClusterStatus { term, nodes, .. } = self.cluster_view(None);
        let peers = nodes.into_iter().filter(|node| node.id != self.id).map(|node| PeerReport {
            is_reachable: node.is_reachable(),
            dial_error: self.peers.dial_error(node.id),
            durable: self.log_ends.get(node.id),
            id: node.id,
            url: node.url,
        });

        let (state, problem) = self.health();
        let (applied, position) = self.state.applied_position();

        NodeStatus {
            id: self.id,
            is_member: !self.log.raft_log.is_new(),
            applied,
            configured_urls: self.configured_urls.clone(),
            cluster_time: self.local_writer().map(|writer| writer.time.underlying_time()),
            cluster: self.cluster_number(),
            members: self.membership().nodes().map(|(id, _)| *id).collect(),
            version: VERSION,
            state,
            problem,
            eligibility: self.eligibility(),
            term,
            wall: self.clock.local_clock.wall(),
            position,
            durable: self.last_durable_entry(),
            peers: peers.collect(),
            sync_delay: self.log.raft_log.sync_delay(),
            free_bytes: self.engine.free_bytes(),
        }
    }
}
