//! Detects a *fork*. A node whose disk was rolled back unnoticed can help to elect a leader that
//! lacks committed entries. Before a node accepts anything from a new leader, it therefore asks
//! whether that leader has the node's last committed entry.
//!
//! `check_leader` sends that request, and `handle_entry_check` responds on the leader.

use std::sync::Arc;

use bytes::Bytes;
use kvstore_embedded::replication::Replica;
use kvstore_storage::Position;
use kvstore_types::{
    DecodeError,
    encoding::{Reader as _, Writer as _},
};
use openraft::EntryPayload;
use parking_lot::Mutex;

use super::last_committed;
use crate::{
    raft::{
        log_ends::LogEnds, members::Members, quorum_log::QuorumLog, state_machine::Raft,
        term_starts,
    },
    raft_types::{
        LogId, RaftLogEntry, RaftVote,
        codec::{encoded, put_log_id, put_position, take_log_id, take_position},
    },
    resources::Resources,
    role::{leadership::Leadership, lifecycle::Lifecycle},
    transport::{
        messages::HAS_ENTRY,
        peers::{ConnectionPurpose, Peers},
    },
};

/// The maximum number of entries to search backwards for the last write. Elections add entries that
/// contain no write.
const LOOK_BACK_MAX: usize = 64;

/// A node's reply to a check for an entry.
#[derive(Clone, Copy)]
enum EntryReply {
    /// The node cannot confirm that it is the leader. A former leader can lack an entry that its
    /// successor committed, and reporting that would raise a false alarm.
    NotLeader,
    Checked {
        has_entry: bool,
        /// The revision and timestamp of the last write at or before the entry, if still known.
        last_write: Option<Position>,
    },
}

impl EntryReply {
    fn encode(self) -> Bytes {
        let Self::Checked { has_entry, last_write } = self else { return Bytes::new() };
        encoded(|out| {
            out.push(has_entry.into());
            if let Some(position) = last_write {
                put_position(out, position);
            }
        })
    }

    fn decode(bytes: &[u8]) -> Self {
        let Some((&has_entry, mut position)) = bytes.split_first() else { return Self::NotLeader };
        Self::Checked { has_entry: has_entry != 0, last_write: take_position(&mut position).ok() }
    }
}

/// Both sides of the check for a fork.
pub(crate) struct ForkCheck<E: Replica> {
    /// The last leader whose log was checked.
    checked_leader: Mutex<Option<RaftVote>>,

    id: u64,
    engine: Arc<E>,
    raft: Raft,
    log: Arc<QuorumLog>,
    members: Members,
    peers: Arc<Peers>,
    log_ends: Arc<LogEnds>,
    lifecycle: Arc<Lifecycle>,
    leadership: Arc<Leadership<E>>,
}

impl<E: Replica> ForkCheck<E> {
    pub(crate) fn new(
        resources: &Resources<E>,
        lifecycle: &Arc<Lifecycle>,
        leadership: &Arc<Leadership<E>>,
    ) -> Self {
        Self {
            checked_leader: Mutex::default(),
            id: resources.id,
            engine: Arc::clone(&resources.engine),
            raft: resources.raft.clone(),
            log: Arc::clone(&resources.log),
            members: resources.members.clone(),
            peers: Arc::clone(&resources.peers),
            log_ends: Arc::clone(&resources.log_ends),
            lifecycle: Arc::clone(lifecycle),
            leadership: Arc::clone(leadership),
        }
    }

    /// Raises the alarm if a leader lacks this node's last committed entry. Each leader is asked
    /// once.
    pub(crate) async fn check_leader(&self, leader: RaftVote) -> Result<(), String> {
        if *self.checked_leader.lock() == Some(leader) {
            return Ok(());
        }

        if let Some(entry) = last_committed(&*self.engine, &self.log_ends, self.id) {
            let reply = self.ask_for_entry(leader.leader_id.voted_for, entry).await?;
            if self.shows_fork(reply, entry) {
                let revision = self.engine.position().revision;
                return Err(self.lifecycle.exclusion().raise_alarm(&format!(
                    "the leader lacks acknowledged writes that this node has, up to revision \
                     {revision}"
                )));
            }
        }

        *self.checked_leader.lock() = Some(leader);
        Ok(())
    }

    /// Asks the node `leader` whether it has `entry`, and returns its reply.
    async fn ask_for_entry(&self, leader: u64, entry: LogId) -> Result<EntryReply, String> {
        let body = encoded(|out| {
            put_log_id(out, Some(&entry));
            out.put_varint(self.log.raft_log.term());
        });

        // This node does not know the URL of a leader that joined while this node was down. In
        // that case, the call uses a connection that the leader has opened to this node.
        let url = self
            .members
            .current()
            .get_node(&leader)
            .map(|node| node.addr.clone())
            .unwrap_or_default();
        let reply = self.peers.call(leader, &url, ConnectionPurpose::Control, HAS_ENTRY, body);
        let reply = reply.await.map_err(|error| error.to_string())?;
        Ok(EntryReply::decode(&reply))
    }

    /// Returns whether the leader's reply proves that its history does not contain `entry`.
    fn shows_fork(&self, reply: EntryReply, entry: LogId) -> bool {
        let EntryReply::Checked { has_entry, last_write } = reply else { return false };
        if !has_entry {
            return true;
        }

        // The two histories may use the same terms, so compare their last writes too.
        match (last_write, self.last_write(entry)) {
            (Some(leader_write), Some(own_write)) => leader_write != own_write,
            _ => false,
        }
    }

    /// The leader's side of [`Self::check_leader`].
    pub(crate) async fn handle_entry_check(&self, mut body: &[u8]) -> Result<Bytes, DecodeError> {
        let entry = take_log_id(&mut body)?.ok_or(DecodeError::OutOfRange)?;
        let asker_term = body.take_varint()?;

        Ok(self.look_up_entry(entry, asker_term).await.encode())
    }

    async fn look_up_entry(&self, entry: LogId, asker_term: u64) -> EntryReply {
        // A leader of the asker's term or a later one must have every entry that the asker knows to
        // be committed, even if that leader has been replaced since.
        let is_current = self.is_elected_since(asker_term)
            || self.leadership.confirm_leadership().await.is_some();
        if !is_current {
            return EntryReply::NotLeader;
        }
        let Ok(ids) = self.raft.with_raft_state(|state| state.log_ids.clone()).await else {
            return EntryReply::NotLeader;
        };

        let has_entry = match ids.purged() {
            Some(purged) if purged.index > entry.index => self.had_purged_entry(entry, purged),
            _ => ids.get(entry.index) == Some(entry),
        };
        EntryReply::Checked { has_entry, last_write: self.last_write(entry) }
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
