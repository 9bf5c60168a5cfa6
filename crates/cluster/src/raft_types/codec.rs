//! The disk and wire format of Raft votes, log IDs, memberships and entries. The format is defined
//! here so that it does not change with the Raft library.
//!
//! Integers use LEB128, timestamps are eight bytes long, and strings are length-prefixed.
//!
//! ```text
//! log id      index + 1 (0 means none), term
//! vote        state (0 none, 1 voted, 2 committed), term, node
//! membership  configurations (each a list of node IDs), nodes (each an ID and an address)
//! entry       term, kind (0 blank, 1 data, 2 membership), payload
//! data        previous revision and timestamp, headers, total length of the values
//! ```
//!
//! A data entry holds the changes of one group of writes, as a `CommitRecord` in two parts. The
//! *values* are the bytes that clients store, and the *headers* describe the rest of the changes.
//! The values are not part of the encoded entry. They are stored or sent separately, in the order
//! of the entries, and the total length tells how many of those bytes belong to each entry.
//!
//! The previous revision and timestamp (`evaluated_on`) form the `Position` that the leader's store
//! had when it computed the changes. A node that reaches the entry at another position has data
//! that differs from the leader's.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use bytes::Bytes;
use kvstore_embedded::replication::CommitRecord;
use kvstore_storage::Position;
use kvstore_types::{
    DecodeError, Revision,
    encoding::{Reader, Writer},
};
use openraft::{BasicNode, EntryPayload, entry::RaftEntry as _, impls::leader_id_std::LeaderId};

use super::{LogId, Membership, RaftLogEntry, RaftProposal, RaftVote, StoredMembership, log_id};

/// The engine metadata key for the membership.
pub(crate) const MEMBERSHIP_META_KEY: &str = "membership";
/// The engine metadata key for the cluster number.
pub(crate) const CLUSTER_NUMBER_META_KEY: &str = "cluster";

// The kinds of entries.
const BLANK: u8 = 0;
const DATA: u8 = 1;
const MEMBERSHIP: u8 = 2;

// The states of a vote.
const NO_VOTE: u8 = 0;
const VOTED: u8 = 1;
const COMMITTED: u8 = 2;

/// Derives the number that identifies a cluster from the random IDs of its initial nodes. Change
/// feed cursors contain this number.
pub(crate) fn cluster_number(initial_nodes: impl Iterator<Item = u64>) -> u32 {
    let mut initial_nodes: Vec<_> = initial_nodes.collect();
    initial_nodes.sort_unstable();
    initial_nodes.iter().fold(0, |number, id| crc32c::crc32c_append(number, &id.to_be_bytes()))
}

/// Decodes the cluster number from engine metadata.
pub(crate) fn decode_cluster_number(bytes: &[u8]) -> Result<u32, DecodeError> {
    bytes.try_into().map(u32::from_be_bytes).map_err(|_| DecodeError::OutOfRange)
}

/// Returns the bytes that `put` writes to an empty buffer.
pub(crate) fn encoded(put: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut out = Vec::with_capacity(64);
    put(&mut out);
    out.into()
}

pub(crate) fn put_log_id(out: &mut Vec<u8>, id: Option<&LogId>) {
    out.put_varint(id.map_or(0, |id| id.index + 1));
    out.put_varint(id.map_or(0, |id| id.leader_id.term));
}

pub(crate) fn take_log_id(bytes: &mut &[u8]) -> Result<Option<LogId>, DecodeError> {
    // The index is stored plus one, so that 0 can mean that there is no ID.
    let index = bytes.take_varint()?.checked_sub(1);
    let term = bytes.take_varint()?;
    Ok(index.map(|index| log_id(term, index)))
}

pub(crate) fn put_position(out: &mut Vec<u8>, position: Position) {
    out.put_varint(position.revision.0);
    out.put_time(position.stamp);
}

pub(crate) fn take_position(bytes: &mut &[u8]) -> Result<Position, DecodeError> {
    Ok(Position { revision: Revision(bytes.take_varint()?), stamp: bytes.take_time()? })
}

pub(crate) fn put_vote(out: &mut Vec<u8>, vote: Option<&RaftVote>) {
    out.push(match vote {
        None => NO_VOTE,
        Some(vote) if vote.committed => COMMITTED,
        Some(_) => VOTED,
    });
    out.put_varint(vote.map_or(0, |vote| vote.leader_id.term));
    out.put_varint(vote.map_or(0, |vote| vote.leader_id.voted_for));
}

pub(crate) fn take_vote(bytes: &mut &[u8]) -> Result<Option<RaftVote>, DecodeError> {
    let kind = bytes.take_u8()?;
    let leader_id = LeaderId { term: bytes.take_varint()?, voted_for: bytes.take_varint()? };
    match kind {
        NO_VOTE => Ok(None),
        VOTED | COMMITTED => Ok(Some(RaftVote { leader_id, committed: kind == COMMITTED })),
        _ => Err(DecodeError::OutOfRange),
    }
}

/// Reads a vote and fails if it is encoded as none.
pub(crate) fn take_required_vote(bytes: &mut &[u8]) -> Result<RaftVote, DecodeError> {
    take_vote(bytes)?.ok_or(DecodeError::OutOfRange)
}

fn put_membership(out: &mut Vec<u8>, membership: &Membership) {
    out.put_varint(membership.get_joint_config().len() as u64);
    for config in membership.get_joint_config() {
        out.put_varint(config.len() as u64);
        for id in config {
            out.put_varint(*id);
        }
    }

    out.put_varint(membership.nodes().count() as u64);
    for (id, node) in membership.nodes() {
        out.put_varint(*id);
        out.put_bytes(node.addr.as_bytes());
    }
}

fn take_membership(bytes: &mut &[u8]) -> Result<Membership, DecodeError> {
    let mut configs = Vec::new();
    for _ in 0..bytes.take_varint()? {
        let voter_count = bytes.take_varint()?;
        let voters = (0..voter_count).map(|_| bytes.take_varint());
        configs.push(voters.collect::<Result<BTreeSet<_>, _>>()?);
    }

    let mut nodes = BTreeMap::new();
    for _ in 0..bytes.take_varint()? {
        let id = bytes.take_varint()?;
        let address = decode_utf8(bytes.take_bytes()?)?;
        nodes.insert(id, BasicNode::new(address));
    }

    Membership::new(configs, nodes).map_err(|_| DecodeError::OutOfRange)
}

/// Encodes the current membership together with the ID of the log entry that established it.
pub(crate) fn encode_stored_membership(stored: &StoredMembership) -> Vec<u8> {
    let mut out = Vec::new();
    put_log_id(&mut out, stored.log_id().as_ref());
    put_membership(&mut out, stored.membership());
    out
}

pub(crate) fn decode_stored_membership(mut bytes: &[u8]) -> Result<StoredMembership, DecodeError> {
    let id = take_log_id(&mut bytes)?;
    Ok(StoredMembership::new(id, take_membership(&mut bytes)?))
}

/// Appends an entry without its values. The log index is not encoded, because entries are stored
/// consecutively and the reader counts them from the first index.
pub(crate) fn put_entry(out: &mut Vec<u8>, entry: &RaftLogEntry) {
    out.put_varint(entry.log_id.leader_id.term);
    match &entry.payload {
        EntryPayload::Blank => out.push(BLANK),
        EntryPayload::Normal(proposal) => {
            out.push(DATA);
            put_position(out, proposal.evaluated_on);
            out.put_bytes(&proposal.headers);
            out.put_varint(values(entry).map(|value| value.len() as u64).sum());
        }
        EntryPayload::Membership(membership) => {
            out.push(MEMBERSHIP);
            put_membership(out, membership);
        }
    }
}

/// Returns the values of an entry, in the order of their headers.
pub(crate) fn values(entry: &RaftLogEntry) -> impl Iterator<Item = &Bytes> + Clone {
    let record = if let EntryPayload::Normal(proposal) = &entry.payload {
        Some(&proposal.record)
    } else {
        None
    };
    record.into_iter().flat_map(|record| record.values())
}

/// Returns the indexes of `count` consecutive entries. Fails if they exceed the range of an index.
pub(crate) fn entry_indexes(first: u64, count: u64) -> Result<Range<u64>, DecodeError> {
    let end = first.checked_add(count).ok_or(DecodeError::OutOfRange)?;
    Ok(first..end)
}

/// A log entry whose data has not been decoded yet.
pub(crate) struct EncodedEntry<'a> {
    pub(crate) id: LogId,
    pub(crate) payload: EncodedPayload<'a>,
}

pub(crate) enum EncodedPayload<'a> {
    Blank,
    Data { evaluated_on: Position, headers: &'a [u8], values_len: u64 },
    Membership(Membership),
}

impl<'a> EncodedEntry<'a> {
    /// Reads the next entry from `bytes`.
    pub(crate) fn take(bytes: &mut &'a [u8], index: u64) -> Result<Self, DecodeError> {
        let id = log_id(bytes.take_varint()?, index);
        let payload = match bytes.take_u8()? {
            BLANK => EncodedPayload::Blank,
            DATA => EncodedPayload::Data {
                evaluated_on: take_position(bytes)?,
                headers: bytes.take_bytes()?,
                values_len: bytes.take_varint()?,
            },
            MEMBERSHIP => EncodedPayload::Membership(take_membership(bytes)?),
            _ => return Err(DecodeError::OutOfRange),
        };
        Ok(Self { id, payload })
    }

    pub(crate) const fn values_len(&self) -> u64 {
        if let EncodedPayload::Data { values_len, .. } = self.payload { values_len } else { 0 }
    }

    /// Decodes the entry. `values` must start with this entry's values, which are removed from it.
    pub(crate) fn decode(self, values: &mut Bytes) -> Result<RaftLogEntry, DecodeError> {
        let own_values = take_values(values, self.values_len())?;
        let payload = match self.payload {
            EncodedPayload::Blank => EntryPayload::Blank,
            EncodedPayload::Data { evaluated_on, headers, .. } => {
                let record = Arc::new(CommitRecord::decode(headers, own_values)?);
                EntryPayload::Normal(RaftProposal {
                    evaluated_on,
                    headers: Bytes::copy_from_slice(headers),
                    record,
                })
            }
            EncodedPayload::Membership(membership) => EntryPayload::Membership(membership),
        };
        Ok(RaftLogEntry::new(self.id, payload))
    }
}

/// Splits `length` bytes off the front of `values`.
pub(crate) fn take_values(values: &mut Bytes, length: u64) -> Result<Bytes, DecodeError> {
    let length = usize::try_from(length)
        .ok()
        .filter(|length| *length <= values.len())
        .ok_or(DecodeError::Truncated)?;
    Ok(values.split_to(length))
}

pub(crate) fn decode_utf8(bytes: &[u8]) -> Result<&str, DecodeError> {
    std::str::from_utf8(bytes).map_err(|_| DecodeError::OutOfRange)
}
