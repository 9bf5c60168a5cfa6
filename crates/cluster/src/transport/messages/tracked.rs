//! The wire format of *tracked* requests. Such a request was forwarded with a `ForwardId`,
//! under which the leader logs its [receipt](crate::raft::receipts).

use bytes::Bytes;
use kvstore_types::{DecodeError, ForwardId, encoding::Reader as _};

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
