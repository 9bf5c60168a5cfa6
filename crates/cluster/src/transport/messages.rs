//! The kinds of messages between nodes, and the encoding of Raft messages.
//!
//! During an upgrade, a cluster contains nodes of two versions. Fields may be appended to a
//! message, because older nodes ignore trailing bytes. Any other change needs a new message kind,
//! which may only be sent to nodes that state a high enough version in the handshake.
//!
//! A node *forwards* the requests of its clients to the leader. A *tracked* request also carries a
//! `ForwardId`, under which the leader logs a *receipt*, a copy of the request's replies.

#[cfg(test)]
mod tests;

use bytes::Bytes;
use kvstore_types::{
    DecodeError, ForwardId,
    encoding::{Reader as _, Writer as _},
};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};

use crate::raft::{
    codec::{
        self, EncodedEntry, encoded, entry_indexes, put_log_id, put_vote, take_log_id,
        take_required_vote,
    },
    raft_types::{LogId, RaftVote, Types},
};

/// The message version of this node. It is compatible with versions 4 to 6 until the cluster has
/// enabled field TTLs, with versions 2 and 3 until it has enabled collections, and never with
/// version 1.
pub(crate) const VERSION: u8 = 7;
/// The first message version that supports field TTLs.
pub(crate) const FIELD_TTLS_VERSION: u8 = 7;
/// The first message version that supports the `reserve` permission.
pub(crate) const RESERVE_VERSION: u8 = 6;
/// The first message version that supports receipts and broadcasts.
pub(crate) const RECEIPTS_VERSION: u8 = 5;
/// The first message version that supports collections and forwarded requests.
pub(crate) const COLLECTIONS_VERSION: u8 = 4;

// A reply has the same kind as its request, or the kind `FAILED`.
pub(crate) const FAILED: u8 = 1;
pub(crate) const APPEND: u8 = 2;
pub(crate) const VOTE: u8 = 3;
pub(crate) const PRE_VOTE: u8 = 4;
pub(crate) const TRANSFER_LEADER: u8 = 5;
pub(crate) const SNAPSHOT_CHUNK: u8 = 6;
pub(crate) const SNAPSHOT_END: u8 = 7;
pub(crate) const SNAPSHOT_OFFER: u8 = 8;
pub(crate) const WRITE: u8 = 16;
pub(crate) const RESTORE: u8 = 17;
pub(crate) const READ_INDEX: u8 = 18;
pub(crate) const NODE_STATUS: u8 = 19;
pub(crate) const CHANGE_MEMBERS: u8 = 20;
pub(crate) const HAS_ENTRY: u8 = 22;
// Version 2 sends these two kinds instead of `CHANGE_MEMBERS` and `WRITE` for some requests.
pub(crate) const REQUEST_LEADERSHIP_TRANSFER: u8 = 21;
pub(crate) const TIMED_WRITE: u8 = 23;
/// Wraps a `WRITE` or a forwarded request. The message holds that request's body, its kind and a
/// `ForwardId`, in this order.
pub(crate) const TRACKED: u8 = 24;
/// Makes the leader reject the sender's tracked requests up to the `ForwardId` in the body. The
/// reply is a number of applied entries that contain all receipts of those requests, or is empty if
/// the term has ended.
pub(crate) const REVOKE: u8 = 25;
/// The kind of a forwarded request is this number plus its topic, so that the body needs no header.
pub(crate) const FORWARD: u8 = 128;

/// Returns whether a request of this kind comes from a client of the sender.
pub(crate) const fn is_forwarded(kind: u8) -> bool {
    matches!(kind, WRITE | TIMED_WRITE | RESTORE | TRACKED | FORWARD..)
}

/// Encodes an append request. `known_end` is the last committed entry that the recipient is known
/// to have had on disk (see `log_ends.rs`). It comes last because version 2 does not send it.
///
/// The values follow all headers, so that the recipient can slice them out without copying them:
///
/// ```text
/// headers length | vote, previous ID, commit ID, count, entry headers, known_end | values
/// ```
pub(crate) fn encode_append(
    request: &AppendEntriesRequest<Types>,
    known_end: Option<LogId>,
) -> Bytes {
    let mut headers = Vec::with_capacity(256);
    put_vote(&mut headers, Some(&request.vote));
    put_log_id(&mut headers, request.prev_log_id.as_ref());
    put_log_id(&mut headers, request.leader_commit.as_ref());
    headers.put_varint(request.entries.len() as u64);
    for entry in &request.entries {
        codec::put_entry(&mut headers, entry);
    }
    put_log_id(&mut headers, known_end.as_ref());

    let values = request.entries.iter().flat_map(codec::values);
    let values_len: usize = values.clone().map(Bytes::len).sum();
    let mut out = Vec::with_capacity(headers.len() + 8 + values_len);
    out.put_bytes(&headers);
    for value in values {
        out.extend_from_slice(value);
    }
    out.into()
}

pub(crate) fn decode_append(
    body: &Bytes,
) -> Result<(AppendEntriesRequest<Types>, Option<LogId>), DecodeError> {
    let mut after_headers = &body[..];
    let headers = &mut after_headers.take_bytes()?;
    let mut values = body.slice_ref(after_headers);

    let vote = take_required_vote(headers)?;
    let prev_log_id = take_log_id(headers)?;
    let leader_commit = take_log_id(headers)?;

    // If no entry precedes them, the entries start the log.
    let first = prev_log_id.map_or(0, |id| id.index + 1);
    let count = headers.take_varint()?;
    let entries = entry_indexes(first, count)?
        .map(|index| EncodedEntry::take(headers, index)?.decode(&mut values))
        .collect::<Result<_, _>>()?;

    let known_end = take_known_end(headers)?;
    Ok((AppendEntriesRequest { vote, prev_log_id, entries, leader_commit }, known_end))
}

/// Reads the `known_end` of an append or vote request. Version 2 ends its requests before this
/// field, and all later versions send the whole field.
fn take_known_end(rest: &mut &[u8]) -> Result<Option<LogId>, DecodeError> {
    if rest.is_empty() { Ok(None) } else { take_log_id(rest) }
}

// The tags of the reply to an append request. The tag 1 is reserved.
const ACCEPTED: u8 = 0;
const CONFLICT: u8 = 2;
const HIGHER_VOTE: u8 = 3;

/// Encodes the reply to an append request. It has no log IDs, because the leader knows them from
/// its request.
pub(crate) fn encode_append_reply(reply: &AppendResult<Types>) -> Bytes {
    encoded(|out| match reply {
        Ok(_) => out.push(ACCEPTED),
        Err(AppendError::Conflict { .. }) => out.push(CONFLICT),
        Err(AppendError::HigherVote(vote)) => {
            out.push(HIGHER_VOTE);
            put_vote(out, Some(vote));
        }
    })
}

pub(crate) fn decode_append_reply(
    mut body: &[u8],
    request: &AppendEntriesRequest<Types>,
) -> Result<AppendResult<Types>, DecodeError> {
    match body.take_u8()? {
        ACCEPTED => {
            let last_sent = request.entries.last().map(|last| last.log_id);
            Ok(Ok(last_sent.or(request.prev_log_id)))
        }
        CONFLICT => {
            // A request that starts the log has no previous entry that could conflict.
            let log_id = request.prev_log_id.ok_or(DecodeError::OutOfRange)?;
            Ok(Err(AppendError::Conflict { log_id, hint: None }))
        }
        HIGHER_VOTE => Ok(Err(AppendError::HigherVote(take_required_vote(&mut body)?))),
        _ => Err(DecodeError::OutOfRange),
    }
}

pub(crate) fn encode_vote(request: &VoteRequest<Types>, known_end: Option<LogId>) -> Bytes {
    encoded(|out| {
        put_vote(out, Some(&request.vote));
        put_log_id(out, request.last_log_id.as_ref());
        out.push(u8::from(request.leadership_transfer_from.is_some()));
        put_log_id(out, known_end.as_ref());
    })
}

/// Decodes a vote request for a node whose vote is `own_vote`.
///
/// The message only says whether the election is a leadership transfer, but Raft needs the leader
/// that asked for it. That is always the leader of the preceding term, so it is known only if
/// `own_vote` names the elected leader of that term.
pub(crate) fn decode_vote(
    mut body: &[u8],
    own_vote: Option<RaftVote>,
) -> Result<(VoteRequest<Types>, Option<LogId>), DecodeError> {
    let vote = take_required_vote(&mut body)?;
    let last_log_id = take_log_id(&mut body)?;
    let is_transfer = body.take_u8()? != 0;
    let known_end = take_known_end(&mut body)?;

    let leadership_transfer_from = if is_transfer {
        let preceding_term = vote.leader_id.term.checked_sub(1);
        own_vote.filter(|own| own.committed && Some(own.leader_id.term) == preceding_term)
    } else {
        None
    };
    Ok((VoteRequest { vote, last_log_id, leadership_transfer_from }, known_end))
}

pub(crate) fn encode_vote_reply(reply: &VoteResponse<Types>) -> Bytes {
    encoded(|out| {
        put_vote(out, Some(&reply.vote));
        put_log_id(out, reply.last_log_id.as_ref());
        out.push(u8::from(reply.vote_granted));
    })
}

pub(crate) fn decode_vote_reply(mut body: &[u8]) -> Result<VoteResponse<Types>, DecodeError> {
    Ok(VoteResponse {
        vote: take_required_vote(&mut body)?,
        last_log_id: take_log_id(&mut body)?,
        vote_granted: body.take_u8()? != 0,
    })
}

pub(crate) fn encode_transfer(request: &TransferLeaderRequest<Types>) -> Bytes {
    encoded(|out| {
        put_vote(out, Some(request.from_leader()));
        out.put_varint(*request.to_node_id());
        put_log_id(out, request.last_log_id());
    })
}

pub(crate) fn decode_transfer(
    mut body: &[u8],
) -> Result<TransferLeaderRequest<Types>, DecodeError> {
    Ok(TransferLeaderRequest::new(
        take_required_vote(&mut body)?,
        body.take_varint()?,
        take_log_id(&mut body)?,
    ))
}

pub(crate) fn put_forward_id(out: &mut Vec<u8>, id: ForwardId) {
    out.extend([id.term, id.sender, id.sequence].map(u64::to_le_bytes).as_flattened());
}

pub(crate) fn decode_forward_id(mut body: &[u8]) -> Result<ForwardId, DecodeError> {
    let term = u64::from_le_bytes(body.take_array()?);
    let sender = u64::from_le_bytes(body.take_array()?);
    let sequence = u64::from_le_bytes(body.take_array()?);
    Ok(ForwardId::new(term, sender, sequence))
}

/// The size of the kind and the `ForwardId` at the end of a `TRACKED` message.
const TRAILER_BYTES: usize = 1 + 3 * 8;

/// The contents of a `TRACKED` message.
pub(crate) struct TrackedRequest {
    pub(crate) kind: u8,
    pub(crate) body: Bytes,
    pub(crate) id: ForwardId,
}

/// The kind and the ID come last, so that a large body is usually not copied.
pub(crate) fn encode_tracked(kind: u8, body: Bytes, id: ForwardId) -> Bytes {
    let mut out = Vec::from(body);
    out.reserve_exact(TRAILER_BYTES);
    out.push(kind);
    put_forward_id(&mut out, id);
    out.into()
}

pub(crate) fn decode_tracked(mut body: Bytes) -> Result<TrackedRequest, DecodeError> {
    let &[kind, ref id @ ..] = body.last_chunk::<TRAILER_BYTES>().ok_or(DecodeError::Truncated)?;
    let id = decode_forward_id(id)?;
    body.truncate(body.len() - TRAILER_BYTES);
    Ok(TrackedRequest { kind, body, id })
}
