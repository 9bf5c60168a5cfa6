//! The health of a node and of its cluster, for operators, load balancers and the other nodes. Nothing here waits for a disk or a peer.

use std::time::Duration;

use kvstore_embedded::{
    WriteAvailability,
    replication::{CommitLog as _, Replica, mutant},
};
use kvstore_storage::{ClusterStatus, MemberRole, MemberStatus, Reason, StoreError, StoreState};
use openraft::async_runtime::WatchReceiver as _;

use super::introduction::{Eligibility, Introduction, PeerReport};
use crate::{member::Member, raft::leader::Leader};

/// From this time for a sync on, health names the disk.
const SYNC_SLOW: Duration = Duration::from_millis(300);

impl<E: Replica> Member<E> {
    /// This node's own state, and its problems.
    pub(crate) fn condition(&self) -> (StoreState, Option<String>) {
        let (disk_state, _, disk_problem) = self.disk_condition();
        let is_excluded = self.exclusion.refusal().is_some();
        let outage = if is_excluded { None } else { self.awaited().or_else(|| self.outage()) };
        let has_failed = self.state.failure().borrow().is_some();
        let state = match disk_state {
            StoreState::Damaged if has_failed => disk_state,
            _ if has_failed => return (StoreState::Failed, None),
            _ if self.stopping.is_cancelled() => return (StoreState::Stopping, None),
            _ if is_excluded || outage.is_some() => StoreState::Unreachable,
            _ => disk_state,
        };
        let problems = [
            outage,
            self.exclusion.reason(),
            disk_problem,
            self.listener_problem().or_else(|| self.dial_problem()),
            self.clock.problem(),
        ];
        (state, problems.into_iter().flatten().reduce(|all, problem| format!("{all}; {problem}")))
    }

    /// Why linearizable reads fail at this node, if they do.
    fn outage(&self) -> Option<String> {
        let round_trip = self
            .contacts
            .last_round()
            .iter()
            .map(|contact| contact.round_trip)
            .max()
            .unwrap_or_default();
        (!self.is_ready()).then(|| {
            match self.timing.problem(round_trip, self.log.raft_log.sync_delay()) {
                _ if !self.members(None).has_majority() => {
                    "the cluster has no leader: a majority of its nodes must be there".to_owned()
                }
                Some(problem) => format!("this node has no stable leader: {problem}"),
                None => format!("reads fail: {}", self.read_error()),
            }
        })
    }

    pub(crate) fn eligibility(&self) -> Eligibility {
        let contacts = self.contacts.last_round();
        let mut views = contacts.iter().filter_map(|contact| contact.node.peer(self.id)).peekable();
        let is_unreachable = views.peek().is_some() && views.all(|own| own.dial_error.is_some())
            || self.listener_problem().is_some();
        match self.impediment() {
            Some(Reason::ShuttingDown) => Eligibility::CannotWrite,
            Some(_) => Eligibility::Excluded,
            None if mutant::is("leads-without-room") || mutant::is("gathers-unsynced-entries") => {
                Eligibility::Eligible
            }
            None => self.disk_condition().1.max(if is_unreachable {
                Eligibility::Impaired
            } else {
                Eligibility::Eligible
            }),
        }
    }

    fn disk_condition(&self) -> (StoreState, Eligibility, Option<String>) {
        let (delay, full) = (self.log.raft_log.sync_delay(), |problem| {
            (StoreState::DiskFull, Eligibility::CannotWrite, Some(problem))
        });
        let slow = (delay >= SYNC_SLOW).then(|| {
            format!("a sync of the log takes {:.1} seconds; look at the disk", delay.as_secs_f32())
        });
        match (self.engine.room(), self.engine.refusal()) {
            (WriteAvailability::Damaged, _) => {
                let advice = "is damaged or can't be read; look at the disk, and replace this node";
                (
                    StoreState::Damaged,
                    Eligibility::CannotWrite,
                    Some(format!("{} {advice}", self.engine.damage().unwrap_or_default())),
                )
            }
            (WriteAvailability::Full(shortage), _) | (_, Some(shortage)) => {
                full(shortage.to_string())
            }
            _ if !self.log.has_room() => {
                full("the disk has no room for the cluster's log; make room".to_owned())
            }
            (WriteAvailability::Low(shortage), _) => {
                (StoreState::DiskFull, Eligibility::Impaired, Some(shortage.to_string()))
            }
            _ if delay >= self.timing.stall() => {
                (StoreState::Stalled, Eligibility::CannotWrite, slow)
            }
            _ => (StoreState::Ready, Eligibility::Eligible, slow),
        }
    }

    fn listener_problem(&self) -> Option<String> {
        self.listener_problem.as_ref().and_then(|problem| problem())
    }

    fn dial_problem(&self) -> Option<String> {
        self.contacts.last_round().iter().find_map(|contact| {
            let (id, PeerReport { url, dial_error, .. }) = (contact.node.id, contact.node.peer(self.id)?);
            let advice = "check its certificate and the firewalls of both, or with a new address run `kvstore cluster add NEW_URL`";
            Some(format!("node {id:016x} can't connect to this one at {url} ({}); {advice}", dial_error.as_ref()?))
        })
    }

    /// What keeps the first formation of the cluster.
    fn awaited(&self) -> Option<String> {
        // Its number comes with the first entry.
        let awaited = self.awaited.lock().clone().filter(|_| self.cluster() == 0)?;
        Some(format!("waiting for the other nodes, to make a cluster with them: {awaited}"))
    }

    /// Why this node serves no client now, whichever node leads.
    pub(crate) fn impediment(&self) -> Option<Reason> {
        if self.stopping.is_cancelled() {
            return Some(Reason::ShuttingDown);
        }
        self.exclusion.refusal().or_else(|| self.state.misplaced().map(|_| Reason::NodeDiverged))
    }

    /// The refusal of a request that has waited in vain for the leader.
    pub(crate) fn refusal(&self) -> StoreError {
        let leader = self.leader.borrow().clone();
        match leader {
            Leader::None => Reason::NoLeader.into(),
            Leader::There { url, .. } if self.members(None).has_majority() => {
                StoreError::from(Reason::LeaderUnreachable).at_node(&url)
            }
            _ => Reason::NoMajority.into(),
        }
    }

    /// The cluster as this node knows it.
    pub(crate) fn cluster_status(&self) -> ClusterStatus {
        self.members(Some(self.condition()))
    }

    fn members(&self, mut own: Option<(StoreState, Option<String>)>) -> ClusterStatus {
        let now = self.raft.server_metrics().borrow_watched().clone();
        let voter_sets = now.membership_config.membership().get_joint_config().clone();
        // Raft's own view is out of date while it waits for a stalled disk.
        let leader = now.current_leader.filter(|_| *self.leader.borrow() != Leader::None);
        let nodes = now.membership_config.nodes().map(|(&id, node)| {
            let role = match leader {
                Some(leader) if leader == id => MemberRole::Leader,
                _ if voter_sets.iter().any(|voters| voters.contains(&id)) => MemberRole::Follower,
                _ => MemberRole::Learner,
            };
            let mut member = MemberStatus::unanswered(id, node.addr.clone(), role);
            if id == self.id {
                (member.last_contact, member.is_excluded) =
                    (Some(Duration::ZERO), self.exclusion.refusal().is_some());
                member.lag = self.contacts.lag(self.engine.applied().number);
                (member.state, member.problem) =
                    own.take().map_or((None, None), |(state, problem)| (Some(state), problem));
            } else {
                self.fill_in(&mut member);
            }
            member
        });
        let mut nodes: Vec<_> = nodes.collect();
        nodes.sort_by_key(|node| node.id != self.id);
        ClusterStatus { term: self.log.raft_log.term(), nodes, voter_sets }
    }

    fn fill_in(&self, member: &mut MemberStatus) {
        let contact = self.contacts.last(member.id);
        member.last_contact = contact.as_ref().map(|contact| contact.at.elapsed());
        member.lag = contact.as_ref().and_then(|contact| self.contacts.lag(contact.node.applied));
        match contact.as_ref().filter(|_| member.is_reachable()).map(|contact| &contact.node) {
            Some(node) => {
                (member.state, member.is_excluded) =
                    (Some(node.state), node.eligibility == Eligibility::Excluded);
                member.problem = node.problem.clone().or_else(|| {
                    (node.state == StoreState::Stopping).then(|| "it is stopping".to_owned())
                });
            }
            None => {
                let cause = self
                    .peers
                    .dial_error(member.id)
                    .map(|cause| format!(": {cause}"))
                    .unwrap_or_default();
                member.problem = Some(format!("it does not answer{cause}"));
            }
        }
    }

    pub(crate) fn introduction(&self) -> Introduction {
        let ClusterStatus { term, nodes, .. } = self.members(None);
        let peers = nodes.into_iter().filter(|node| node.id != self.id).map(|node| PeerReport {
            is_reachable: node.is_reachable(),
            dial_error: self.peers.dial_error(node.id),
            durable: self.log_ends.of(node.id),
            id: node.id,
            url: node.url,
        });
        let ((state, problem), (applied, position)) = (self.condition(), self.state.reached());
        Introduction {
            id: self.id,
            is_member: !self.log.raft_log.is_new(),
            applied,
            nodes: self.nodes.clone(),
            time: self.own_writer().map(|writer| writer.time.clock()),
            cluster: self.cluster(),
            members: self.membership().nodes().map(|(id, _)| *id).collect(),
            state,
            problem,
            eligibility: self.eligibility(),
            term,
            wall: self.clock.machine.wall(),
            position,
            durable: self.durable(),
            peers: peers.collect(),
            sync_delay: self.log.raft_log.sync_delay(),
        }
    }
}
