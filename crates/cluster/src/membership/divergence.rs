//! Detects violations of an assumption that Raft cannot enforce, which is that no disk is ever
//! restored to an earlier state. A node that detects one raises the alarm in `exclusion.rs`. The
//! cluster never chooses between two histories, because either one may contain acknowledged writes.
//!
//! - *Rollback.* Vote and append requests include the last entry that the recipient is known to
//!   have synced (`log_ends.rs`).
//! - *Fork.* A node whose rollback went undetected can help to elect a leader that lacks committed
//!   entries. Before a node accepts anything from a new leader, it therefore asks whether that
//!   leader has the node's last committed entry.

use bytes::Bytes;
use kvstore_embedded::replication::{Replica, mutant};
use kvstore_storage::Position;
use kvstore_types::{
    DecodeError,
    encoding::{Reader as _, Writer as _},
};
use openraft::{
    EntryPayload,
    async_runtime::WatchReceiver as _,
    raft::{AppendEntriesRequest, VoteRequest},
};

use crate::{
    health::node_status::NodeStatus,
    member::LocalMember,
    raft::{
        codec::{encoded, put_log_id, put_position, take_log_id, take_position},
        raft_types::{LogId, RaftVote, Types, entry_id},
        term_starts,
    },
    transport::{messages::HAS_ENTRY, peers::ConnectionPurpose},
};

/// The maximum number of entries to search backwards for the last write. Elections add entries that
/// contain no write.
const LOOK_BACK_MAX: usize = 64;

impl<E: Replica> LocalMember<E> {
    /// Raises the alarm if this node's log ends before an entry that it once had on disk.
    pub(crate) fn check_log_end(&self, known: Option<LogId>) -> Result<(), String> {
        // Raft may truncate the log just before it installs a snapshot.
        let Some(_guard) = self.receiver.try_block_snapshot_install() else { return Ok(()) };

        let end = self.log.raft_log.last().max(entry_id(self.engine.applied()));
        let Some(known) = known
            .filter(|known| end < Some(*known) && !mutant::is_enabled("takes-back-a-reverted-log"))
        else {
            return Ok(());
        };
        let (has, had) = (end.map_or(0, |end| end.index + 1), known.index + 1);
        Err(self.exclusion.raise_alarm(&format!(
            "its log was rolled back to {has} entries after it had acknowledged {had}"
        )))
    }

    /// Rejects a candidate if its log has lost entries or lacks entries that are committed on this
    /// node. This applies even if the candidate's last entry has a later term.
    pub(crate) fn check_candidate(&self, request: &VoteRequest<Types>) -> Result<(), String> {
        let (end, committed) = (request.last_log_id, self.committed());
        let lacks_committed =
            end > committed && end.map(|id| id.index) < committed.map(|id| id.index);
        let is_rolled_back =
            lacks_committed || end < self.log_ends.get(request.vote.leader_id.voted_for);

        if is_rolled_back && !mutant::is_enabled("takes-back-a-reverted-log") {
            Err("the candidate lacks committed entries".into())
        } else {
            Ok(())
        }
    }

    /// Rejects entries that would overwrite committed ones. Terms never decrease along a log, so a
    /// correct leader never sends such entries.
    pub(crate) fn check_entries(
        &self,
        request: &AppendEntriesRequest<Types>,
    ) -> Result<(), String> {
        let Some(committed) = self.committed() else { return Ok(()) };

        let mut ids =
            request.prev_log_id.iter().chain(request.entries.iter().map(|entry| &entry.log_id));
        let conflicts =
            ids.any(|id| id.index <= committed.index && id.leader_id > committed.leader_id);
        if conflicts { Err("the entries conflict with committed ones".into()) } else { Ok(()) }
    }

    /// Raises the alarm if a leader lacks this node's last committed entry. Each leader is asked
    /// once.
    pub(crate) async fn check_leader(&self, leader: RaftVote) -> Result<(), String> {
        if *self.checked_leader.lock() == Some(leader) {
            return Ok(());
        }

        if let Some(entry) = self.committed() {
            let body = encoded(|out| {
                put_log_id(out, Some(&entry));
                out.put_varint(self.log.raft_log.term());
            });
            // This node does not know the URL of a leader that joined while this node was down. In
            // that case, the call uses a connection that the leader has opened to this node.
            let id = leader.leader_id.voted_for;
            let url =
                self.membership().get_node(&id).map(|node| node.addr.clone()).unwrap_or_default();
            let reply = self
                .peers
                .call(id, &url, ConnectionPurpose::Control, HAS_ENTRY, body)
                .await
                .map_err(|error| error.to_string())?;
            // The two histories may use the same terms, so compare their last writes too.
            let differs = |mut rest: &[u8]| {
                take_position(&mut rest)
                    .ok()
                    .zip(self.last_write(entry))
                    .is_some_and(|(leader_position, own)| leader_position != own)
            };
            if reply.split_first().is_some_and(|(has_entry, rest)| *has_entry == 0 || differs(rest))
            {
                let revision = self.engine.position().revision;
                return Err(self.exclusion.raise_alarm(&format!(
                    "the leader lacks acknowledged writes that this node has, up to revision \
                     {revision}"
                )));
            }
        }

        *self.checked_leader.lock() = Some(leader);
        Ok(())
    }

    /// The leader's side of [`Self::check_leader`]. The reply is empty if this node cannot confirm
    /// that it is still the leader. A former leader can lack an entry that its successor committed,
    /// and reporting that would raise a false alarm.
    pub(crate) async fn handle_entry_check(&self, mut body: &[u8]) -> Result<Bytes, DecodeError> {
        let entry = take_log_id(&mut body)?.ok_or(DecodeError::OutOfRange)?;
        // Nodes of message version 2 send no term.
        let asker_term = body.take_varint().unwrap_or(u64::MAX);
        let vote = self
            .log
            .raft_log
            .watch_vote()
            .borrow()
            .filter(|vote| vote.committed && vote.leader_id.voted_for == self.id);
        let is_current = vote.is_some_and(|vote| vote.leader_id.term >= asker_term)
            || self.confirm_leadership().await.is_some();
        let (true, Ok(ids)) =
            (is_current, self.raft.with_raft_state(|state| state.log_ids.clone()).await)
        else {
            return Ok(Bytes::new());
        };

        let has_entry = match ids.purged() {
            // If the term of a purged entry is no longer known, assume that the entry matches.
            Some(purged) if purged.index > entry.index => {
                let term = tokio::task::block_in_place(|| {
                    term_starts::term_of(&*self.engine, entry.index)
                });
                term.map_or(purged.leader_id >= entry.leader_id, |term| {
                    term == entry.leader_id.term
                })
            }
            _ => ids.get(entry.index) == Some(entry),
        };
        Ok(encoded(|out| {
            out.push(has_entry.into());
            self.last_write(entry).into_iter().for_each(|position| put_position(out, position));
        }))
    }

    /// Returns the last committed entry that this node has on disk. Returns `None` while the last
    /// committed entry and the last flushed entry have different terms, because the disk may then
    /// still hold entries that a new leader has overwritten.
    pub(crate) fn last_durable_entry(&self) -> Option<LogId> {
        let committed = self.raft.metrics().borrow_watched().local_committed?;
        let flushed = self.raft.watch_log_progress().get()?.last_log_id?;
        (flushed.leader_id == committed.leader_id).then(|| flushed.min(committed))
    }

    /// Records, for this node and each of `members`, the last committed entry that it has on disk.
    pub(crate) fn record_log_ends<'a>(&self, members: impl Iterator<Item = &'a NodeStatus>) {
        members
            .map(|node| (node.id, node.durable))
            .chain([(self.id, self.last_durable_entry())])
            .for_each(|(id, end)| self.log_ends.advance(id, end));
    }

    /// Returns the last entry that this node has and knows to be committed.
    fn committed(&self) -> Option<LogId> {
        entry_id(self.engine.applied())
            .max(self.log_ends.get(self.id))
            .filter(|_| !mutant::is_enabled("takes-back-a-reverted-log"))
    }

    /// Returns the position of the last write at or before the entry `up_to`, if the log contains
    /// both `up_to` and the entry of that write. Installing a snapshot may have removed them.
    fn last_write(&self, up_to: LogId) -> Option<Position> {
        let read = |index| {
            tokio::task::block_in_place(|| self.log.raft_log.read_chunk(index..index + 1))
                .ok()?
                .pop()
        };
        let last = read(up_to.index).filter(|last| last.log_id == up_to)?;
        let earlier = (0..up_to.index).rev().take(LOOK_BACK_MAX).map_while(read);
        std::iter::once(last).chain(earlier).find_map(|entry| match entry.payload {
            EntryPayload::Normal(proposal) => Some(proposal.record.position),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        })
    }
}
