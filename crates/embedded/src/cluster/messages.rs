//! The messages between nodes, each with the version that brought it, and the encoding of Raft's own.
//!
//! Nodes of two versions share a cluster during an upgrade. A node names its version at the end of its introduction, and `Peers` sends it no
//! message of a later one. A message may grow at its end, where older nodes stop reading; any other change is a new kind. A new form of log
//! entries needs the version at all members.

use bytes::Bytes;
use kvstore_types::{
    DecodeError,
    encoding::{Reader as _, Writer as _},
};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, TransferLeaderRequest, VoteRequest, VoteResponse};

use super::{
    codec::{self, EncodedEntry, put_log_id, put_vote, take_log_id, take_vote},
    raft_types::{Types, Vote},
};

/// The version of a node that names none.
pub(crate) const FIRST_VERSION: u32 = 1;
/// The version of this node.
pub(crate) const VERSION: u32 = 2;

macro_rules! messages {
    ($($name:ident $kind:literal since $version:literal)*) => {
        $(pub(crate) const $name: u8 = $kind;)*

        /// The version that brought a kind of message.
        pub(crate) const fn version_of(kind: u8) -> u32 {
            match kind {
                $($name => $version,)*
                _ => u32::MAX,
            }
        }
    };
}

// An answer has the kind of its call, or `FAILED`. Raft's own kinds come before `WRITE`.
messages! {
    FAILED          1 since 1
    APPEND          2 since 1
    VOTE            3 since 1
    PRE_VOTE        4 since 1
    TRANSFER        5 since 1
    SNAPSHOT_PIECE  6 since 1
    SNAPSHOT_END    7 since 1
    SNAPSHOT_OFFER  8 since 2
    WRITE          16 since 1
    RESTORE        17 since 1
    READ_INDEX     18 since 1
    WHO            19 since 1
    CHANGE_MEMBERS 20 since 1
    LEAD           21 since 2
    HOLDS_ENTRY    22 since 2
    // A write with a time to live in milliseconds, or with a deadline.
    TIMED_WRITE    23 since 2
}

/// Whether a kind is one of Raft's own.
pub(crate) const fn is_of_raft(kind: u8) -> bool {
    kind < WRITE
}

pub(crate) fn encode_append(request: &AppendEntriesRequest<Types>) -> Bytes {
    let mut heads = Vec::with_capacity(256);
    put_vote(&mut heads, Some(&request.vote));
    put_log_id(&mut heads, request.prev_log_id.as_ref());
    put_log_id(&mut heads, request.leader_commit.as_ref());
    heads.put_varint(request.entries.len() as u64);
    request.entries.iter().for_each(|entry| codec::put_entry(&mut heads, entry));
    let values = request.entries.iter().flat_map(codec::values);
    let mut out = Vec::with_capacity(heads.len() + 8 + values.clone().map(Bytes::len).sum::<usize>());
    out.put_bytes(&heads);
    values.for_each(|value| out.extend_from_slice(value));
    out.into()
}

pub(crate) fn decode_append(body: &Bytes) -> Result<AppendEntriesRequest<Types>, DecodeError> {
    let mut rest = &body[..];
    let heads = &mut rest.take_bytes()?;
    let mut values = body.slice_ref(rest);
    let vote = take_vote(heads)?.ok_or(DecodeError::OutOfRange)?;
    let (prev_log_id, leader_commit) = (take_log_id(heads)?, take_log_id(heads)?);
    let first = prev_log_id.map_or(0, |id| id.index + 1);
    let count = heads.take_varint()?;
    let entries = (first..first.saturating_add(count)).map(|index| EncodedEntry::take(heads, index)?.decode(&mut values));
    Ok(AppendEntriesRequest { vote, prev_log_id, entries: entries.collect::<Result<_, _>>()?, leader_commit })
}

/// The answer to an append. Since version 2 it ends with whether the node's disk is short of room.
pub(crate) fn encode_appended(answer: &AppendEntriesResponse<Types>, is_short_of_room: bool) -> Bytes {
    let mut out = Vec::with_capacity(32);
    match answer {
        AppendEntriesResponse::Success => out.push(0),
        AppendEntriesResponse::PartialSuccess(id) => {
            out.push(1);
            put_log_id(&mut out, id.as_ref());
        }
        AppendEntriesResponse::Conflict => out.push(2),
        AppendEntriesResponse::HigherVote(vote) => {
            out.push(3);
            put_vote(&mut out, Some(vote));
        }
    }
    out.push(u8::from(is_short_of_room));
    out.into()
}

pub(crate) fn decode_appended(mut body: &[u8]) -> Result<(AppendEntriesResponse<Types>, bool), DecodeError> {
    let body = &mut body;
    let answer = match body.take_u8()? {
        0 => Ok(AppendEntriesResponse::Success),
        1 => Ok(AppendEntriesResponse::PartialSuccess(take_log_id(body)?)),
        2 => Ok(AppendEntriesResponse::Conflict),
        3 => Ok(AppendEntriesResponse::HigherVote(take_vote(body)?.ok_or(DecodeError::OutOfRange)?)),
        _ => Err(DecodeError::OutOfRange),
    };
    Ok((answer?, body.first() == Some(&1)))
}

pub(crate) fn encode_vote(request: &VoteRequest<Types>) -> Bytes {
    let mut out = Vec::with_capacity(32);
    put_vote(&mut out, Some(&request.vote));
    put_log_id(&mut out, request.last_log_id.as_ref());
    out.push(u8::from(request.leadership_transfer));
    out.into()
}

pub(crate) fn decode_vote(mut body: &[u8]) -> Result<VoteRequest<Types>, DecodeError> {
    let body = &mut body;
    let vote = take_vote(body)?.ok_or(DecodeError::OutOfRange)?;
    Ok(VoteRequest { vote, last_log_id: take_log_id(body)?, leadership_transfer: body.take_u8()? != 0 })
}

pub(crate) fn encode_voted(answer: &VoteResponse<Types>) -> Bytes {
    let mut out = Vec::with_capacity(32);
    put_vote(&mut out, Some(&answer.vote));
    put_log_id(&mut out, answer.last_log_id.as_ref());
    out.push(u8::from(answer.vote_granted));
    out.into()
}

pub(crate) fn decode_voted(mut body: &[u8]) -> Result<VoteResponse<Types>, DecodeError> {
    let body = &mut body;
    let vote = take_vote(body)?.ok_or(DecodeError::OutOfRange)?;
    Ok(VoteResponse { vote, last_log_id: take_log_id(body)?, vote_granted: body.take_u8()? != 0 })
}

pub(crate) fn encode_transfer(request: &TransferLeaderRequest<Types>) -> Bytes {
    let mut out = Vec::with_capacity(32);
    put_vote(&mut out, Some(request.from_leader()));
    out.put_varint(*request.to_node_id());
    put_log_id(&mut out, request.last_log_id());
    out.into()
}

pub(crate) fn decode_transfer(mut body: &[u8]) -> Result<TransferLeaderRequest<Types>, DecodeError> {
    let body = &mut body;
    let from = take_vote(body)?.ok_or(DecodeError::OutOfRange)?;
    Ok(TransferLeaderRequest::new(from, body.take_varint()?, take_log_id(body)?))
}

/// The vote of a node that took a snapshot.
pub(crate) fn encode_own_vote(vote: &Vote) -> Bytes {
    let mut out = Vec::with_capacity(16);
    put_vote(&mut out, Some(vote));
    out.into()
}

pub(crate) fn decode_own_vote(mut body: &[u8]) -> Result<Vote, DecodeError> {
    take_vote(&mut body)?.ok_or(DecodeError::OutOfRange)
}
