//! The wire format of the leader's reply to a forwarded write.
//!
//! ```text
//! reply    applied entries (8 bytes), then `NOT_LEADER`, `DONE` + outcome, or `FAILED` + error
//! ```

use bytes::Bytes;
use kvstore_storage::StoreError;
use kvstore_types::{DecodeError, encoding::Reader as _};

use super::{
    error::{put_error, take_error},
    outcome::WireOutcome,
};
use crate::transport::value_codec::{BodyReader, DecodeResult};

/// A node's reply to a forwarded write.
pub(crate) enum WriteReply<T> {
    /// The write was not processed, so it can be sent again. The node is not the leader, could not
    /// be reached, or has revoked the request.
    NotLeader,
    Done(Result<T, StoreError>),
}

impl<T> WriteReply<T> {
    /// Returns whether the reply leaves open whether the write was applied.
    pub(crate) const fn is_outcome_unknown(&self) -> bool {
        matches!(self, Self::Done(Err(StoreError::Unknown(_))))
    }
}

const NOT_LEADER: u8 = 0;
const DONE: u8 = 1;
const FAILED: u8 = 2;

/// Encodes a reply. `applied` is the number of entries that the leader has applied, including this
/// write.
pub(crate) fn encode_write_reply<T: WireOutcome>(reply: &WriteReply<T>, applied: u64) -> Bytes {
    let mut out = Vec::with_capacity(128);
    out.extend_from_slice(&applied.to_le_bytes());

    match reply {
        WriteReply::NotLeader => out.push(NOT_LEADER),
        WriteReply::Done(Ok(outcome)) => {
            out.push(DONE);
            outcome.encode(&mut out);
        }
        WriteReply::Done(Err(error)) => {
            out.push(FAILED);
            put_error(&mut out, error);
        }
    }
    out.into()
}

/// Decodes a reply, and the number of entries that the leader had applied.
pub(crate) fn decode_write_reply<T: WireOutcome>(
    body: &Bytes,
) -> DecodeResult<(WriteReply<T>, u64)> {
    let mut body = BodyReader::new(body);
    let applied = u64::from_le_bytes(body.rest.take_array()?);

    let reply = match body.tag()? {
        NOT_LEADER => WriteReply::NotLeader,
        DONE => WriteReply::Done(Ok(T::decode(&mut body)?)),
        FAILED => WriteReply::Done(Err(take_error(&mut body)?)),
        _ => return Err(DecodeError::OutOfRange),
    };
    Ok((reply, applied))
}
