//! Leadership transfer: at a stop, at an operator's request, and from a node that can't write to one that can. A node also does not campaign
//! while a fitter one could win. All this serves availability alone; Raft's safety does not rest on it.

use std::{
    cmp::Reverse,
    sync::Arc,
    time::{Duration, Instant},
};

use openraft::async_runtime::WatchReceiver as _;
use tokio::time::timeout;

use super::{
    contacts::ANSWER_MAX,
    introduction::{Fitness, Introduction},
    leader::Leader,
    member::Member,
    replica::Replica,
};

/// How long a stopping leader waits for the answers of possible successors.
const STOP_POLL_MAX: Duration = Duration::from_millis(300);
/// How long a leader waits for its successor to be elected.
const TRANSFER_MAX: Duration = Duration::from_secs(1);
/// A successor may lack so many entries. The leader takes no writes until it has them.
const LAG_MAX: u64 = 16;
/// After so long without service an unfit node campaigns too: its log may be the only one that can win.
const RESTRAINT_MAX: Duration = Duration::from_secs(2);
/// The least time between two transfers that a node makes by itself.
const TRANSFER_PAUSE: Duration = Duration::from_secs(3);

/// Keeps the lead from moving on a single look, or back and forth.
#[derive(Default)]
pub(super) struct HandoverPace {
    was_unfit: bool,
    last_transfer: Option<Instant>,
}

struct Successor {
    id: u64,
    fitness: Fitness,
    /// Entries of this node's log that it lacks.
    lag: u64,
}

impl<E: Replica> Member<E> {
    /// Decides whether this node campaigns, and hands its lead to a fitter node.
    pub(super) async fn place_lead(&self, pace: &mut HandoverPace) {
        let (own, answers) = (self.fitness(), self.contacts.last_round());
        let voters: Vec<_> = self.membership().voter_ids().collect();
        let has_fitter = answers.iter().any(|answer| voters.contains(&answer.id) && answer.fitness() < own);
        // A node in doubt orders no writes as the leader, but brings the others level, which settles the doubt.
        let is_last_resort = own < Fitness::Excluded && self.readiness.since_success() > RESTRAINT_MAX;
        self.raft.runtime_config().elect(is_last_resort || own < Fitness::Unsettled && !has_fitter);
        let successor = self.best_successor(&answers).filter(|next| next.fitness < own && next.lag <= LAG_MAX);
        let was_unfit = std::mem::replace(&mut pace.was_unfit, successor.is_some());
        if let Some(next) = successor.filter(|_| was_unfit && pace.last_transfer.is_none_or(|last| last.elapsed() > TRANSFER_PAUSE)) {
            let (to, problem) = (format!("{:016x}", next.id), self.condition().problem);
            tracing::warn!(to, problem, "this node hands the lead to a fitter one");
            pace.last_transfer = Some(Instant::now());
            self.transfer(next.id).await;
        }
    }

    /// Hands the lead to the best other node, if this one has it.
    pub(super) async fn hand_over(&self) {
        if !self.raft.is_leader() {
            return;
        }
        if let Some(next) = self.best_successor(&self.poll_all(STOP_POLL_MAX).await)
            && self.transfer(next.id).await.is_none()
        {
            tracing::info!("no other node has taken over the lead yet: the cluster elects one");
        }
    }

    /// Hands the lead to the node that an operator has chosen. The error says why not.
    pub(super) async fn hand_over_to(&self, id: u64) -> Result<(), String> {
        if id == self.id {
            return Ok(());
        }
        if !self.membership().voter_ids().any(|voter| voter == id) {
            return Err(format!("there is no node {id:016x} with a voice in this cluster"));
        }
        let answers = self.poll_all(ANSWER_MAX).await;
        let answer = answers.iter().find(|answer| answer.id == id).ok_or_else(|| format!("node {id:016x} does not answer"))?;
        let next = self.best_successor(std::slice::from_ref(answer)).filter(|next| next.fitness <= self.fitness()).ok_or_else(|| {
            let problem = answer.report.as_ref().and_then(|report| report.problem.as_deref());
            format!("node {id:016x} is not fit to lead: {}", problem.unwrap_or("it is starting or stopping"))
        })?;
        if next.lag > LAG_MAX {
            return Err(format!("node {id:016x} is {} entries behind; try again once it has caught up", next.lag));
        }
        match self.transfer(id).await {
            Some(leader) if leader == id => Ok(()),
            _ => Err(format!("node {id:016x} did not take the lead in time; see `kvstore cluster status`")),
        }
    }

    /// `None` also where this node does not lead.
    fn best_successor(&self, answers: &[Arc<Introduction>]) -> Option<Successor> {
        let metrics = self.raft.metrics();
        let now = metrics.borrow_watched();
        let (matched, end) = (now.replication.as_ref()?, now.last_log_index?);
        let voters = now.membership_config.membership().get_joint_config().last()?;
        let able = answers.iter().filter(|answer| voters.contains(&answer.id) && answer.fitness() < Fitness::Unsettled);
        let successors = able.filter_map(|answer| {
            let lag = end.saturating_sub(matched.get(&answer.id)?.as_ref()?.index);
            Some(Successor { id: answer.id, fitness: answer.fitness(), lag })
        });
        successors.max_by_key(|next| Reverse((next.lag > LAG_MAX, next.fitness, next.lag)))
    }

    /// Gives the next leader, if there is one in time. The library has no deadline, but ends the heartbeats: so a failed transfer ends in an
    /// election.
    async fn transfer(&self, to: u64) -> Option<u64> {
        let mut metrics = self.raft.server_metrics();
        let transferred = async {
            self.raft.trigger().transfer_leader(to).await.ok()?;
            loop {
                let leader = metrics.borrow_watched().current_leader;
                if leader.is_some_and(|leader| leader != self.id) {
                    return leader;
                }
                metrics.changed().await.ok()?;
            }
        };
        timeout(TRANSFER_MAX, transferred).await.ok()?
    }

    pub(super) fn leads(&self) -> bool {
        matches!(*self.leader.borrow(), Leader::Here(_))
    }
}
