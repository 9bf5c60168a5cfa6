//! Checks for what Raft assumes and can't enforce: that no disk goes back in time, and that equal logs give equal data.
//!
//! - *Log reversion.* A node whose log ends before what a peer knows it had (`log_ends.rs`) is excluded.
//! - *Lost commits.* Where such a node was not noticed and helped to elect a leader, that leader lacks committed entries. A node that has them
//!   finds out, sets its data aside, and joins empty. The two histories may use the same terms, so their writes are compared too.
//! - *Different data.* A node that passed over an entry is in doubt until a later entry fits, or a peer has its position at the same entry.
//!
//! A starting node takes no part in Raft until one round of polls has been checked.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use kvstore_storage::Position;
use kvstore_types::{DecodeError, Revision};
use openraft::{EntryPayload, async_runtime::WatchReceiver as _, storage::RaftLogStorage as _};
use tokio::time::{sleep, timeout};

use super::{
    codec::{put_log_id, put_position, take_log_id, take_position},
    contacts::ANSWER_MAX,
    introduction::{Fitness, Introduction},
    member::Member,
    messages::HOLDS_ENTRY,
    peers::Purpose,
    raft_types::{LogId, entry_id},
    replica::Replica,
    term_starts,
};
use crate::{data_dir::set_aside, mutant};

/// How long the checks of a start may keep a node out of Raft.
pub(super) const VETTING_MAX: Duration = Duration::from_secs(3);
/// How long the search for the first lost entry may take.
const SEARCH_MAX: Duration = Duration::from_secs(10);
const SEARCH_PAUSE: Duration = Duration::from_millis(100);
/// How many entries without a write, as elections make them, the search for the last write goes back.
const LOOK_BACK_MAX: usize = 64;

const FORKED: &str = "the cluster's leader lacks committed writes that this node has, and the other nodes are no majority without it. Bring \
    back the missing nodes; or choose the node whose data is to go on, and run `kvstore cluster recover` there";

/// What the leaders' answers have shown so far.
#[derive(Default)]
pub(super) struct LeaderChecks {
    /// The last leader, with its term, whose log had all that is committed here.
    verified: Option<(u64, u64)>,
    /// A leader lacked committed entries, and this node waits for a majority of its peers to confirm that.
    is_forked: bool,
}

/// The leader among the answers, with its term.
fn leader_of<'a>(answers: impl Iterator<Item = &'a Introduction>) -> Option<(u64, u64)> {
    let leaders = answers.filter(|answer| answer.time.is_some()).filter_map(|answer| Some((answer.id, answer.report.as_ref()?.term)));
    leaders.max_by_key(|(_, term)| *term)
}

impl<E: Replica> Member<E> {
    /// Judges this node's data by a round of polls. `false` where a leader that serves has left the question open.
    pub(super) async fn check_data(&self, answers: &[Arc<Introduction>], checks: &mut LeaderChecks) -> bool {
        let cluster = self.log.feed.end().store;
        let answers: Vec<_> = answers.iter().map(Arc::as_ref).filter(|answer| answer.cluster == cluster || cluster == 0).collect();
        for answer in &answers {
            self.check_reversion(answer.peer(self.id).and_then(|own| own.durable)).await;
        }
        self.note_log_ends(&answers);
        let is_settled = self.check_leader(&answers, checks).await;
        // Positions also differ after the peers have lost commits: that is a fork, which `check_leader` handles.
        let may_condemn = checks.verified.is_some() || self.readiness.has_served() || self.raft.is_leader();
        self.compare_positions(&answers, may_condemn);
        is_settled
    }

    /// Asks a new leader whether it has all that is committed here. `false` where it serves, and has left the question open.
    async fn check_leader(&self, answers: &[&Introduction], checks: &mut LeaderChecks) -> bool {
        let may_ask = (checks.is_forked || !self.exclusion.keeps_out()) && !mutant::is("takes-back-a-reverted-log");
        let leader = leader_of(answers.iter().copied()).filter(|leader| may_ask && checks.verified != Some(*leader));
        let (Some((id, _)), Some(committed)) = (leader, self.committed()) else { return true };
        match self.leader_holds(id, committed).await {
            Some(true) => checks.verified = leader,
            Some(false) if self.others_are_a_majority(answers) => {
                checks.is_forked = false;
                self.step_aside(committed).await;
            }
            Some(false) => checks.is_forked |= self.exclusion.keep_out(FORKED.to_owned()),
            None => return !answers.iter().any(|answer| answer.id == id && answer.report.as_ref().is_some_and(|own| own.state.reads())),
        }
        true
    }

    /// Whether the cluster goes on while this node is empty.
    fn others_are_a_majority(&self, answers: &[&Introduction]) -> bool {
        let takes_part = |id: &&u64| answers.iter().any(|answer| answer.id == **id && answer.fitness() < Fitness::Excluded);
        self.membership().membership().get_joint_config().iter().all(|voters| voters.iter().filter(takes_part).count() * 2 > voters.len())
    }

    /// Excludes this node if its log ends before an entry that it once had on disk. Once it has served, it is too late for that: its cluster has
    /// gone on, and a node that knows more has to step aside.
    pub(super) async fn check_reversion(&self, known: Option<LogId>) {
        let Some(known) = known.filter(|_| !self.readiness.has_served() && !mutant::is("takes-back-a-reverted-log")) else { return };
        let Ok(log) = self.log.raft_log.clone().get_log_state().await else { return };
        let end = log.last_log_id.max(entry_id(self.engine.applied()));
        if end < Some(known) {
            self.exclusion.condemn(&format!(
                "this node's log went back: it has {} entries, and had acknowledged {}. Never restore a member's disk from an older image",
                end.map_or(0, |end| end.index + 1),
                known.index + 1
            ));
        }
    }

    /// The last committed entry that this node has on disk. `None` while the two are of different terms, and may be of different logs.
    pub(super) fn durable(&self) -> Option<LogId> {
        let committed = self.raft.metrics().borrow_watched().local_committed?;
        let flushed = self.raft.watch_log_progress().get()?.last_log_id?;
        (flushed.leader_id == committed.leader_id).then(|| flushed.min(committed))
    }

    /// The last entry of this node that it knows to be committed.
    pub(super) fn committed(&self) -> Option<LogId> {
        entry_id(self.engine.applied()).max(self.log_ends.of(self.id))
    }

    pub(super) fn note_log_ends(&self, answers: &[&Introduction]) {
        let now = self.raft.metrics().borrow_watched().clone();
        let members: Vec<_> = now.membership_config.nodes().map(|(id, _)| *id).collect();
        let reported = answers.iter().filter_map(|answer| Some((answer.id, answer.report.as_ref()?.durable?)));
        let matched = now.replication.iter().flatten().filter_map(|(id, matched)| Some((*id, (*matched).min(now.local_committed)?)));
        if !members.is_empty() {
            self.log_ends.raise(&members, reported.chain(matched).chain(self.durable().map(|own| (self.id, own))));
        }
    }

    fn compare_positions(&self, answers: &[&Introduction], may_condemn: bool) {
        let ((applied, position), others) = (self.state.reached(), self.others().len());
        let level = answers.iter().filter(|answer| answer.applied == applied).filter_map(|answer| answer.report.as_ref());
        let (equal, different): (Vec<_>, Vec<_>) = level.partition(|report| report.position == position);
        let is_outvoted = different.len() > 1 && different.len() > others / 2;
        let is_refuted = self.state.is_in_doubt() && different.iter().any(|report| report.fitness < Fitness::Unsettled);
        if others == 0 || !equal.is_empty() {
            self.state.end_doubt(applied);
        } else if (is_outvoted || is_refuted) && may_condemn && !mutant::is("starts-with-a-hole") {
            self.exclusion.condemn(&format!("this node's data differs from that of the others after {applied} entries of the log"));
        }
    }

    /// Asks a leader whether its log has an entry. `None` without an answer that a majority confirms.
    async fn leader_holds(&self, leader: u64, entry: LogId) -> Option<bool> {
        let url = self.membership().get_node(&leader)?.addr.clone();
        let mut body = Vec::new();
        put_log_id(&mut body, Some(&entry));
        let answer = timeout(ANSWER_MAX, self.peers.call(leader, &url, Purpose::Control, HOLDS_ENTRY, body.into())).await.ok()?.ok()?;
        let (holds, mut rest) = answer.body.split_first().filter(|_| answer.kind == HOLDS_ENTRY)?;
        let last_writes = take_position(&mut rest).ok().zip(self.last_write(entry));
        Some(*holds != 0 && last_writes.is_none_or(|(theirs, own)| theirs == own))
    }

    /// Asks until a leader answers.
    async fn any_leader_holds(&self, entry: LogId) -> bool {
        loop {
            if let Some((leader, _)) = leader_of(self.poll_all(ANSWER_MAX).await.iter().map(Arc::as_ref))
                && let Some(holds) = self.leader_holds(leader, entry).await
            {
                return holds;
            }
            sleep(SEARCH_PAUSE).await;
        }
    }

    /// The revision and the time of the last write up to an entry, if the log has both. The installation of a snapshot may have replaced the entry.
    fn last_write(&self, up_to: LogId) -> Option<Position> {
        let read = |index| tokio::task::block_in_place(|| self.log.raft_log.read_piece(index..index + 1)).ok()?.pop();
        let last = read(up_to.index).filter(|last| last.log_id == up_to)?;
        let earlier = (0..up_to.index).rev().take(LOOK_BACK_MAX).map_while(read);
        std::iter::once(last).chain(earlier).find_map(|entry| match entry.payload {
            EntryPayload::Normal(proposal) => Some(proposal.record.position),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        })
    }

    /// The leader's side of [`Self::leader_holds`]. A purged entry whose term is forgotten counts as held.
    pub(super) async fn answer_holds_entry(&self, mut body: &[u8]) -> Result<Bytes, DecodeError> {
        let entry = take_log_id(&mut body)?.ok_or(DecodeError::OutOfRange)?;
        let holds = async {
            self.confirm_lead().await?;
            let ids = self.raft.with_raft_state(|state| state.log_ids.clone()).await.ok()?;
            Some(match ids.purged() {
                Some(purged) if purged.index > entry.index => {
                    let term = tokio::task::block_in_place(|| term_starts::term_of(&*self.engine, entry.index));
                    term.map_or(purged.leader_id >= entry.leader_id, |term| term == entry.leader_id.term)
                }
                _ => ids.get(entry.index) == Some(entry),
            })
        };
        let Some(holds) = holds.await else { return Ok(Bytes::new()) };
        let mut answer = vec![u8::from(holds)];
        if holds && let Some(position) = self.last_write(entry) {
            put_position(&mut answer, position);
        }
        Ok(answer.into())
    }

    /// Has the data set aside at the next opening, and the store opened again.
    async fn step_aside(&self, committed: LogId) {
        self.exclusion.keep_out("the cluster's leader lacks committed writes that this node has; it is to set its data aside".to_owned());
        let revisions = match timeout(SEARCH_MAX, self.lost_revisions(committed)).await.ok().flatten() {
            Some((first, last)) if first <= last => format!("{first} to {last}"),
            Some(_) => "none".to_owned(),
            None => format!("the last ones up to {}", self.state.reached().1.revision),
        };
        let url = self.membership().get_node(&self.id).map(|own| own.addr.clone()).unwrap_or_default();
        let kept_in = set_aside::folder(&self.root, self.id);
        tracing::error!(
            revisions,
            kept_in = %kept_in.display(),
            "the cluster has lost committed writes that this node alone has: another member's disk went back. This node sets its data aside, and joins empty"
        );
        match tokio::task::block_in_place(|| set_aside::request(&self.root, &set_aside::Predecessor { id: self.id, url })) {
            Ok(()) => self.reopen(format!("its data is set aside in {}", kept_in.display())),
            Err(error) => self.state.fail(format!("its data can't be set aside: {error}")),
        }
    }

    /// The first and the last revision that the leader lacks, by a binary search for the first entry that it lacks.
    async fn lost_revisions(&self, committed: LogId) -> Option<(Revision, Revision)> {
        let ids = self.raft.with_raft_state(|state| state.log_ids.clone()).await.ok()?;
        if let Some(purged) = ids.purged() {
            self.any_leader_holds(*purged).await.then_some(())?;
        }
        let (mut low, mut high) = (ids.purged().map_or(0, |purged| purged.index + 1), committed.index);
        while low < high {
            let middle = low.midpoint(high);
            if self.any_leader_holds(ids.get(middle)?).await { low = middle + 1 } else { high = middle }
        }
        let mut revisions = None;
        while low <= committed.index {
            let piece = tokio::task::block_in_place(|| self.log.raft_log.read_piece(low..committed.index + 1)).ok()?;
            low = piece.last()?.log_id.index + 1;
            for entry in piece {
                if let EntryPayload::Normal(proposal) = entry.payload {
                    let first = revisions.map_or(Revision(proposal.evaluated_on.revision.0 + 1), |(first, _)| first);
                    revisions = Some((first, proposal.record.position.revision));
                }
            }
        }
        revisions.or(Some((Revision(1), Revision(0))))
    }
}
