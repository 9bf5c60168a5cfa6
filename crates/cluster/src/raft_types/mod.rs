//! The openraft type configuration, which defines the payload of a log entry and the type of node
//! IDs.

pub(crate) mod codec;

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

/// The estimated sizes of a record's encoded headers, for each change and for the fixed part.
const CHANGE_BYTES_ESTIMATE: usize = 128;
const FIXED_BYTES_ESTIMATE: usize = 64;

openraft::declare_raft_types!(
    /// Terms and node IDs are integers, and the payload of an entry is a [`RaftProposal`].
    pub(crate) Types:
        D = RaftProposal,
        R = (),
        Node = BasicNode,
        LeaderId = LeaderId<u64, u64>,
);

pub(crate) type LogId = LogIdOf<Types>;
pub(crate) type RaftVote = VoteOf<Types>;
pub(crate) type RaftLogEntry = EntryOf<Types>;
pub(crate) type Membership = openraft::Membership<u64, BasicNode>;
pub(crate) type StoredMembership = StoredMembershipOf<Types>;
pub(crate) type SnapshotMeta = SnapshotMetaOf<Types>;

/// The changes made by one commit group on the leader.
#[derive(Clone)]
pub(crate) struct RaftProposal {
    /// The leader's revision and timestamp when it computed these changes. A node that reaches this
    /// entry with a different revision or timestamp has diverged.
    pub(crate) evaluated_on: Position,
    /// The encoded record headers, as they are written to the log and sent to other nodes.
    pub(crate) headers: Bytes,
    pub(crate) record: Arc<CommitRecord>,
}

impl RaftProposal {
    pub(crate) fn new(evaluated_on: Position, mut record: CommitRecord) -> Self {
        // `record.keys` has capacity for every key that the group evaluated, even if the key did
        // not change. Free the excess, because the log keeps the proposal in its cache.
        record.keys.shrink_to_fit();

        let change_count = record.keys.len() + record.idempotency_changes.len();
        let mut headers =
            Vec::with_capacity(CHANGE_BYTES_ESTIMATE * change_count + FIXED_BYTES_ESTIMATE);
        record.encode_headers(&mut headers);

        Self { evaluated_on, headers: headers.into_boxed_slice().into(), record: Arc::new(record) }
    }

    /// Returns the approximate memory usage. The bytes of the headers count three times, because
    /// they are also in the record's keys and metadata, and in the message that a follower
    /// received.
    pub(crate) fn bytes(&self) -> u64 {
        let values: usize = self.record.values().map(Bytes::len).sum();
        (self.record.overhead_bytes() + 3 * self.headers.len() + values) as u64
    }
}

impl fmt::Debug for RaftProposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for RaftProposal {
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

/// Returns the leader ID that log entries of this term carry. That ID consists only of the term, so
/// `voted_for` is a placeholder.
pub(crate) fn committed_leader(term: u64) -> CommittedLeaderIdOf<Types> {
    LeaderId { term, voted_for: 0_u64 }.to_committed()
}

/// Converts a Raft log ID to the engine's record ID. Log indexes start at 0, and record numbers
/// start at 1.
pub(crate) fn record_id(log_id: &LogId) -> RecordId {
    RecordId { number: log_id.index + 1, incarnation: log_id.leader_id.term }
}

/// Converts a record ID to a Raft log ID. Returns `None` for record 0, which means that no entry
/// exists yet.
pub(crate) fn entry_id(record: RecordId) -> Option<LogId> {
    Some(log_id(record.incarnation, record.number.checked_sub(1)?))
}
