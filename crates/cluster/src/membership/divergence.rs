//! Detects violations of an assumption that Raft cannot enforce, which is that no disk is ever
//! restored to an earlier state. A node that detects one raises the alarm in `exclusion.rs`. The
//! cluster never chooses between two histories, because either one may contain acknowledged writes.
//!
//! - *Rollback.* Vote and append requests include the last entry that the recipient is known to
//!   have synced (`log_ends.rs`).
//! - *Fork.* A node whose rollback went undetected can help to elect a leader that lacks committed
//!   entries. Before a node accepts anything from a new leader, it therefore asks whether that
//!   leader has the node's last committed entry.
//!
//! The request handler calls these checks before it passes a message to Raft:
//!
//! - For an append request, it calls `check_log_end`, `check_leader` and `check_entries`.
//! - For a vote request, it calls `check_log_end` and `check_candidate`.
//!
//! `check_log_end` and `check_leader` can raise the alarm on this node. The other two checks only
//! reject the sender's request.
//!
//! A *position* is the revision and the timestamp of a write. In a `LogId`, `leader_id` holds the
//! term, and `next_index()` is the length of a log that ends at that ID. A *mutant* is a deliberate
//! bug for testing the fault-injection tools, so `mutant::is_enabled` is false in a normal build.

use bytes::Bytes;
use kvstore_embedded::replication::{Replica, mutant};
use kvstore_storage::Position;
use kvstore_types::{
    DecodeError,
    encoding::{Reader as _, Writer as _},
};
use openraft::{
    EntryPayload, LogIdOptionExt as _,
    async_runtime::WatchReceiver as _,
    raft::{AppendEntriesRequest, VoteRequest},
};

use crate::{
    health::node_status::NodeStatus,
    member::LocalMember,
    raft::{
        codec::{encoded, put_log_id, put_position, take_log_id, take_position},
        raft_types::{LogId, RaftLogEntry, RaftVote, Types, entry_id},
        term_starts,
    },
    transport::{messages::HAS_ENTRY, peers::ConnectionPurpose},
};

/// The maximum number of entries to search backwards for the last write. Elections add entries that
/// contain no write.
const LOOK_BACK_MAX: usize = 64;

impl<E: Replica> LocalMember<E> {
    /// Raises the alarm if this node's log ends before `known`, an entry that it once had on disk.
    pub(crate) fn check_log_end(&self, known: Option<LogId>) -> Result<(), String> {
        // Raft may truncate the log just before it installs a snapshot. That would look like a
        // rollback, so the check is skipped during an installation.
        let Some(_guard) = self.receiver.try_block_snapshot_install() else { return Ok(()) };

        let end = self.log.raft_log.last().max(entry_id(self.engine.applied()));
        let Some(known) = known else { return Ok(()) };
        let has_reached_known = end.is_some_and(|end| end >= known);
        if has_reached_known || mutant::is_enabled("takes-back-a-reverted-log") {
            return Ok(());
        }

        let entry_count = end.next_index();
        let acknowledged_count = known.index + 1;
        Err(self.exclusion.raise_alarm(&format!(
            "its log was rolled back to {entry_count} entries after it had acknowledged \
             {acknowledged_count}"
        )))
    }

    /// Rejects a candidate if its log has lost entries or lacks entries that are committed on this
    /// node. This applies even if the candidate's last entry has a later term.
    pub(crate) fn check_candidate(&self, request: &VoteRequest<Types>) -> Result<(), String> {
        let end = request.last_log_id;
        let committed = self.committed();

        // Log IDs are ordered by term first, so Raft itself would accept a log that ends in a later
        // term although it is too short to contain the committed entries.
        let looks_newer = end > committed;
        let is_too_short = end.next_index() < committed.next_index();
        let lacks_committed = looks_newer && is_too_short;

        let candidate = request.vote.leader_id.voted_for;
        let is_rolled_back = lacks_committed || end < self.log_ends.get(candidate);

        if is_rolled_back && !mutant::is_enabled("takes-back-a-reverted-log") {
            Err("the candidate lacks committed entries".into())
        } else {
            Ok(())
        }
    }

    /// Rejects entries that would overwrite committed ones. Terms never decrease along a log, so no
    /// entry up to the last committed one can have a later term than that entry. For example, if
    /// entry 10 of term 3 is committed, a correct leader never sends an entry 8 of term 4.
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
            let reply = self.ask_for_entry(leader.leader_id.voted_for, entry).await?;
            if self.shows_fork(&reply, entry) {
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

    /// Asks the node `leader` whether it has `entry`, and returns its reply.
    async fn ask_for_entry(&self, leader: u64, entry: LogId) -> Result<Bytes, String> {
        let body = encoded(|out| {
            put_log_id(out, Some(&entry));
            out.put_varint(self.log.raft_log.term());
        });

        // This node does not know the URL of a leader that joined while this node was down. In
        // that case, the call uses a connection that the leader has opened to this node.
        let url =
            self.membership().get_node(&leader).map(|node| node.addr.clone()).unwrap_or_default();
        let reply = self.peers.call(leader, &url, ConnectionPurpose::Control, HAS_ENTRY, body);
        reply.await.map_err(|error| error.to_string())
    }

    /// Returns whether the leader's reply proves that its history does not contain `entry`. The
    /// reply is a byte that is 1 if the leader has the entry, optionally followed by the position
    /// of the leader's last write at or before that entry.
    fn shows_fork(&self, reply: &[u8], entry: LogId) -> bool {
        // The reply is empty if the node could not confirm its leadership.
        let Some((&has_entry, mut encoded_position)) = reply.split_first() else { return false };
        if has_entry == 0 {
            return true;
        }

        // The two histories may use the same terms, so compare their last writes too. Either node
        // may no longer have that write in its log.
        match (take_position(&mut encoded_position), self.last_write(entry)) {
            (Ok(leader_position), Some(own_position)) => leader_position != own_position,
            _ => false,
        }
    }

    /// The leader's side of [`Self::check_leader`]. The reply is empty if this node cannot confirm
    /// that it is still the leader. A former leader can lack an entry that its successor committed,
    /// and reporting that would raise a false alarm.
    pub(crate) async fn handle_entry_check(&self, mut body: &[u8]) -> Result<Bytes, DecodeError> {
        let entry = take_log_id(&mut body)?.ok_or(DecodeError::OutOfRange)?;
        // Nodes of message version 2 send no term. The maximum forces a confirmation by a majority.
        let asker_term = body.take_varint().unwrap_or(u64::MAX);

        // A leader of the asker's term or a later one must have every entry that the asker knows to
        // be committed, even if that leader has been replaced since.
        let is_current =
            self.is_elected_since(asker_term) || self.confirm_leadership().await.is_some();
        if !is_current {
            return Ok(Bytes::new());
        }
        let Ok(ids) = self.raft.with_raft_state(|state| state.log_ids.clone()).await else {
            return Ok(Bytes::new());
        };

        let has_entry = match ids.purged() {
            Some(purged) if purged.index > entry.index => self.had_purged_entry(entry, purged),
            _ => ids.get(entry.index) == Some(entry),
        };
        Ok(encoded(|out| {
            out.push(has_entry.into());
            if let Some(position) = self.last_write(entry) {
                put_position(out, position);
            }
        }))
    }

    /// Returns whether this node's vote names it as the elected leader of `term` or a later term.
    fn is_elected_since(&self, term: u64) -> bool {
        let vote = *self.log.raft_log.watch_vote().borrow();
        vote.is_some_and(|vote| {
            vote.committed && vote.leader_id.voted_for == self.id && vote.leader_id.term >= term
        })
    }

    /// Returns whether the log contained `entry` before it was purged up to `purged`.
    fn had_purged_entry(&self, entry: LogId, purged: &LogId) -> bool {
        match tokio::task::block_in_place(|| term_starts::term_of(&*self.engine, entry.index)) {
            Some(term) => term == entry.leader_id.term,
            // If the term of a purged entry is no longer known, assume that the entry matches.
            None => purged.leader_id >= entry.leader_id,
        }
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
        let own_end = self.last_durable_entry();
        for node in members {
            self.log_ends.advance(node.id, node.durable);
        }
        self.log_ends.advance(self.id, own_end);
    }

    /// Returns the last entry that this node has and knows to be committed.
    fn committed(&self) -> Option<LogId> {
        if mutant::is_enabled("takes-back-a-reverted-log") {
            return None;
        }
        entry_id(self.engine.applied()).max(self.log_ends.get(self.id))
    }

    /// Returns the position of the last write at or before the entry `up_to`, if the log contains
    /// both `up_to` and the entry of that write. Installing a snapshot may have removed them.
    fn last_write(&self, up_to: LogId) -> Option<Position> {
        let last = self.read_entry(up_to.index).filter(|last| last.log_id == up_to)?;
        let earlier_indexes = (0..up_to.index).rev().take(LOOK_BACK_MAX);
        let earlier = earlier_indexes.map_while(|index| self.read_entry(index));

        std::iter::once(last).chain(earlier).find_map(|entry| match entry.payload {
            EntryPayload::Normal(proposal) => Some(proposal.record.position),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        })
    }

    fn read_entry(&self, index: u64) -> Option<RaftLogEntry> {
        let chunk = tokio::task::block_in_place(|| self.log.raft_log.read_chunk(index..index + 1));
        chunk.ok()?.pop()
    }
}
