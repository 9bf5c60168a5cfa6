//! The Raft library's types as this crate uses them: what an entry of the log holds, and how nodes are named.

use std::{fmt, sync::Arc};

use bytes::Bytes;
use kvstore_embedded::replication::CommitRecord;
use kvstore_storage::{Position, RecordId};
use openraft::{
    BasicNode,
    impls::leader_id_std::LeaderId,
    type_config::alias::{
        CommittedLeaderIdOf, EntryOf, LogIdOf, SnapshotMetaOf, StoredMembershipOf, VoteOf,
    },
    vote::RaftLeaderId as _,
};

openraft::declare_raft_types!(
    /// Terms and node ids are numbers; an entry is a [`Proposal`].
    pub(crate) Types:
        D = Proposal,
        R = (),
        Node = BasicNode,
        LeaderId = LeaderId<u64, u64>,
);

pub(crate) type LogId = LogIdOf<Types>;
pub(crate) type Vote = VoteOf<Types>;
pub(crate) type Entry = EntryOf<Types>;
pub(crate) type Membership = openraft::Membership<u64, BasicNode>;
pub(crate) type StoredMembership = StoredMembershipOf<Types>;
pub(crate) type SnapshotMeta = SnapshotMetaOf<Types>;

/// What a commit group of the leader did.
#[derive(Clone)]
pub(crate) struct Proposal {
    /// Where the state was that the group was evaluated on. A node with any other state has diverged.
    pub(crate) evaluated_on: Position,
    /// The record's heads, as the log and the other nodes get them.
    pub(crate) headers: Bytes,
    pub(crate) record: Arc<CommitRecord>,
}

impl Proposal {
    pub(crate) fn new(evaluated_on: Position, record: CommitRecord) -> Self {
        let mut headers =
            Vec::with_capacity(128 * (record.keys.len() + record.requests.len()) + 64);
        record.encode_headers(&mut headers);
        Self { evaluated_on, headers: headers.into(), record: Arc::new(record) }
    }

    /// What it takes in memory, about.
    pub(crate) fn bytes(&self) -> u64 {
        2 * self.headers.len() as u64
            + self.record.values().map(|value| value.len() as u64).sum::<u64>()
    }
}

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} keys up to revision {}",
            self.record.keys.len(),
            self.record.position.revision
        )
    }
}

pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(committed_leader(term), index)
}

/// The leader of a term, as entries name it.
pub(crate) fn committed_leader(term: u64) -> CommittedLeaderIdOf<Types> {
    LeaderId { term, voted_for: 0_u64 }.to_committed()
}

/// How the state names an entry: the first one has the index 0, and the number 1.
pub(crate) fn record_id(log_id: &LogId) -> RecordId {
    RecordId { number: log_id.index + 1, incarnation: log_id.leader_id.term }
}

/// The entry of a record; `None` where there was none yet.
pub(crate) fn entry_id(record: RecordId) -> Option<LogId> {
    Some(log_id(record.incarnation, record.number.checked_sub(1)?))
}
