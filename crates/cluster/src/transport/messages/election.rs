//! The wire format of Raft's vote requests, their replies, and leadership transfers.
//!
//! `known_end` is the last committed entry that the recipient is known to have had on disk (see
//! `log_ends.rs`).

use bytes::Bytes;
use kvstore_types::{
    DecodeError,
    encoding::{Reader as _, Writer as _},
};
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};

use crate::raft_types::{
    LogId, RaftVote, Types,
    codec::{encoded, put_log_id, put_vote, take_log_id, take_required_vote},
};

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
    let known_end = take_log_id(&mut body)?;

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
