//! The wire format of Raft's append requests, which include heartbeats, and of their replies.

use bytes::Bytes;
use kvstore_types::{
    DecodeError,
    encoding::{Reader as _, Writer as _},
};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};

use crate::raft_types::{
    LogId, Types,
    codec::{
        self, EncodedEntry, encoded, entry_indexes, put_log_id, put_vote, take_log_id,
        take_required_vote,
    },
};

/// Encodes an append request. `known_end` is the last committed entry that the recipient is known
/// to have had on disk (see `log_ends.rs`).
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

    let known_end = take_log_id(headers)?;
    Ok((AppendEntriesRequest { vote, prev_log_id, entries, leader_commit }, known_end))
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
