//! Determines this node's state and describes its problems, for operators, load balancers and other
//! nodes. Nothing in this module waits for a disk or a peer.
//!
//! A node is *excluded* if it was removed from the cluster or its data has diverged. A *contact* is
//! another member's response to a poll. It lists the nodes that this member fails to *dial*
//! (connect to), which is how this node learns that others cannot reach it.

use std::time::Duration;

use kvstore_embedded::replication::Replica;
use kvstore_storage::{RejectionReason, StoreError, StoreState};

use crate::{member::LocalMember, raft::leader::KnownLeader, transport::node_status::PeerReport};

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
        let problems: Vec<_> = problems.into_iter().flatten().collect();
        let description = if problems.is_empty() { None } else { Some(problems.join("; ")) };
        (state, description)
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

    pub(super) fn listener_problem(&self) -> Option<String> {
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
        // The number that identifies the cluster is 0 until the first entry is applied.
        let has_joined = self.cluster_number() != 0;
        if has_joined {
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
}
