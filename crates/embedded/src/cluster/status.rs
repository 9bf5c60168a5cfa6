//! The health of a node and of its cluster, for operators, load balancers and the other nodes. Nothing here waits for a disk or a peer.

use std::time::Duration;

use kvstore_storage::{ClusterStatus, MemberRole, MemberStatus, Reason, StoreError, StoreState};
use openraft::async_runtime::WatchReceiver as _;
use tokio::time::timeout;

use super::{
    contacts::Contact,
    introduction::{Fitness, Introduction, NodeReport, PeerReport},
    leader::Leader,
    member::Member,
    messages::VERSION,
    replica::Replica,
};
use crate::{engine::WriteAvailability, log::CommitLog as _, mutant};

/// From this time for a sync on, health names the disk.
const SYNC_SLOW: Duration = Duration::from_millis(300);
/// From this one on, a faster node gets the lead.
const SYNC_UNFIT: Duration = Duration::from_secs(1);
/// From this one on, the node counts as stalled.
const SYNC_STALLED: Duration = Duration::from_secs(5);
/// Raft answers nothing while a vote waits for the disk.
const RAFT_ANSWER_MAX: Duration = Duration::from_millis(200);

const IN_DOUBT: &str =
    "this node passed over an entry of the cluster's log, and serves nothing until its data is found to be that of another node";

/// A node's own health.
pub(super) struct Condition {
    pub(super) state: StoreState,
    pub(super) problem: Option<String>,
}

impl<E: Replica> Member<E> {
    pub(super) fn condition(&self) -> Condition {
        let (disk_state, _, disk_problem) = self.disk_condition();
        let outage = (self.exclusion.reason().filter(|_| self.exclusion.keeps_out()))
            .or_else(|| self.awaited())
            .or_else(|| self.state.is_in_doubt().then(|| IN_DOUBT.to_owned()))
            .or_else(|| self.readiness.outage(self.has_leader()));
        let state = match outage {
            _ if self.state.failure().borrow().is_some() => return Condition { state: StoreState::Failed, problem: None },
            _ if self.stopping.is_cancelled() => return Condition { state: StoreState::Stopping, problem: None },
            Some(_) => StoreState::Unreachable,
            None => disk_state,
        };
        let other_cluster = self.exclusion.reason().filter(|_| !self.exclusion.keeps_out());
        let problems: Vec<_> =
            [outage, other_cluster, disk_problem, self.listener_problem().or_else(|| self.dial_problem()), self.clock_problem()]
                .into_iter()
                .flatten()
                .collect();
        Condition { state, problem: (!problems.is_empty()).then(|| problems.join("; ")) }
    }

    pub(super) fn fitness(&self) -> Fitness {
        if self.exclusion.keeps_out() {
            return Fitness::Excluded;
        }
        if self.stopping.is_cancelled() || !self.vetted.is_cancelled() || self.state.is_in_doubt() {
            return Fitness::Unsettled;
        }
        if mutant::is("leads-without-room") || mutant::is("gathers-unsynced-entries") {
            return Fitness::Sound;
        }
        let answers = self.contacts.last_round();
        let mut views = answers.iter().filter_map(|answer| answer.peer(self.id)).peekable();
        let is_undialled = views.peek().is_some() && views.all(|own| own.dial_error.is_some()) || self.listener_problem().is_some();
        self.disk_condition().1.max(if is_undialled { Fitness::Undialled } else { Fitness::Sound })
    }

    fn disk_condition(&self) -> (StoreState, Fitness, Option<String>) {
        let (delay, full) = (self.log.raft_log.sync_delay(), |problem| (StoreState::DiskFull, Fitness::FullDisk, Some(problem)));
        match (self.engine.room(), self.engine.refusal()) {
            (WriteAvailability::Damaged, _) => {
                let damage = self.engine.damage().unwrap_or_default();
                (
                    StoreState::Damaged,
                    Fitness::Damaged,
                    Some(format!("{damage} is damaged or can't be read; look at the disk, and replace this node")),
                )
            }
            (WriteAvailability::Full(shortage), _) | (_, Some(shortage)) => full(shortage.to_string()),
            _ if !self.log.has_room() => full("the disk has no room for the cluster's log; make room".to_owned()),
            (WriteAvailability::Low(shortage), _) => (StoreState::DiskFull, Fitness::LowDisk, Some(shortage.to_string())),
            (WriteAvailability::Enough, None) => (
                if delay < SYNC_STALLED { StoreState::Ready } else { StoreState::Stalled },
                if delay < SYNC_UNFIT { Fitness::Sound } else { Fitness::SlowDisk },
                (delay >= SYNC_SLOW).then(|| format!("a sync of the log takes {:.1} seconds; look at the disk", delay.as_secs_f32())),
            ),
        }
    }

    fn listener_problem(&self) -> Option<String> {
        self.listener_problem.as_ref().and_then(|problem| problem())
    }

    fn dial_problem(&self) -> Option<String> {
        self.contacts.last_round().iter().find_map(|answer| {
            let own = answer.peer(self.id)?;
            Some(format!(
                "node {:016x} can't connect to this one at {} ({}); check its certificate and the firewalls of both, or with a new address run `kvstore cluster add NEW_URL`",
                answer.id,
                own.url,
                own.dial_error.as_ref()?
            ))
        })
    }

    /// What keeps the first formation of the cluster.
    fn awaited(&self) -> Option<String> {
        // Its number comes with the first entry.
        let awaited = self.awaited.lock().clone().filter(|_| self.log.feed.end().store == 0)?;
        Some(format!("waiting for the other nodes, to make a cluster with them: {awaited}"))
    }

    /// Why this node serves no client now, whichever node leads.
    pub(super) fn impediment(&self) -> Option<Reason> {
        if self.stopping.is_cancelled() {
            return Some(Reason::ShuttingDown);
        }
        self.exclusion.refusal().or_else(|| self.state.is_in_doubt().then_some(Reason::NodeBehind))
    }

    /// The refusal of a request that has waited in vain for the leader.
    pub(super) fn refusal(&self) -> StoreError {
        let leader = self.leader.borrow().clone();
        match leader {
            Leader::There { .. } if !self.members(None).has_majority() => Reason::NoMajority.into(),
            leader => leader.refusal(),
        }
    }

    fn has_leader(&self) -> bool {
        self.members(None).leader().is_some()
    }

    /// The cluster as this node knows it.
    pub(super) fn cluster_status(&self) -> ClusterStatus {
        self.members(Some(self.condition()))
    }

    fn members(&self, mut own: Option<Condition>) -> ClusterStatus {
        let now = self.raft.server_metrics().borrow_watched().clone();
        let voter_sets = now.membership_config.membership().get_joint_config().clone();
        let nodes = now.membership_config.nodes().map(|(&id, node)| {
            let role = match now.current_leader {
                Some(leader) if leader == id => MemberRole::Leader,
                _ if voter_sets.iter().any(|voters| voters.contains(&id)) => MemberRole::Follower,
                _ => MemberRole::Learner,
            };
            let mut member = MemberStatus::unanswered(id, node.addr.clone(), role);
            if id == self.id {
                (member.last_contact, member.is_excluded) = (Some(Duration::ZERO), self.exclusion.keeps_out());
                member.lag = self.contacts.lag(self.engine.applied().number);
                (member.state, member.problem) = own.take().map_or((None, None), |own| (Some(own.state), own.problem));
            } else {
                self.fill_in(&mut member, self.contacts.last(id));
            }
            member
        });
        let mut nodes: Vec<_> = nodes.collect();
        nodes.sort_by_key(|node| node.id != self.id);
        ClusterStatus { term: now.vote.leader_id.term, nodes, voter_sets }
    }

    fn fill_in(&self, member: &mut MemberStatus, contact: Option<Contact>) {
        member.last_contact = contact.as_ref().map(|contact| contact.at.elapsed());
        member.lag = contact.as_ref().and_then(|contact| self.contacts.lag(contact.introduction.applied));
        match contact.filter(|_| member.is_reachable()) {
            Some(Contact { introduction, .. }) => {
                member.is_excluded = introduction.fitness() == Fitness::Excluded;
                member.state = Some(introduction.report.as_ref().map_or(StoreState::Ready, |report| report.state));
                let stopping = || (member.state == Some(StoreState::Stopping)).then(|| "it is stopping".to_owned());
                member.problem = introduction.report.as_ref().and_then(|report| report.problem.clone()).or_else(stopping);
            }
            None => {
                let cause = self.peers.dial_error(member.id).map(|cause| format!(": {cause}")).unwrap_or_default();
                member.problem = Some(format!("it does not answer{cause}"));
            }
        }
    }

    pub(super) async fn introduction(&self) -> Introduction {
        let members: Vec<_> = self.membership().nodes().map(|(id, _)| *id).collect();
        // One that can't tell is not empty.
        let is_member = !members.is_empty() || !matches!(timeout(RAFT_ANSWER_MAX, self.raft.is_initialized()).await, Ok(Ok(false)));
        let ClusterStatus { term, nodes, .. } = self.members(None);
        let peers = nodes.into_iter().filter(|node| node.id != self.id).map(|node| PeerReport {
            is_reachable: node.is_reachable(),
            dial_error: self.peers.dial_error(node.id),
            durable: self.log_ends.of(node.id),
            id: node.id,
            url: node.url,
        });
        let (Condition { state, problem }, (applied, position)) = (self.condition(), self.state.reached());
        let (fitness, wall, durable) = (self.fitness(), self.clock.wall(), self.durable());
        Introduction {
            id: self.id,
            is_member,
            applied,
            nodes: self.nodes.clone(),
            time: self.writer.borrow().as_ref().map(|writer| writer.time.now()),
            cluster: self.log.feed.end().store,
            members,
            version: VERSION,
            report: Some(NodeReport { state, problem, fitness, term, wall, position, durable, peers: peers.collect() }),
        }
    }
}
