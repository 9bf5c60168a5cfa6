//! The wire format of writes that are forwarded to the leader, and of the leader's replies.

use bytes::Bytes;
use kvstore_storage::{RejectionClass, RejectionReason, SpaceClass, StoreError};
use kvstore_types::{
    Applied, Condition, DecodeError, FailedCondition, FailedPatch, IdempotencyKey, Item,
    ItemOutcome, Kind, Mutation, Outcome, RequestHash, RestoreBatch, RestoreItem, RestoreOutcome,
    Revision, Ttl, WriteBatch,
    encoding::{Reader as _, Writer as _},
};

use super::value_codec::{
    BodyReader, DecodeResult, put_optional_header, put_patch, put_patch_conflict, put_value,
    take_optional_header, take_patch, take_patch_conflict, take_ttl,
};

/// A node's reply to a forwarded write.
pub(crate) enum WriteReply<T> {
    /// The node is not the leader and did not process the write.
    NotLeader,
    Done(Result<T, StoreError>),
}

const NOT_LEADER: u8 = 0;
const DONE: u8 = 1;
const FAILED: u8 = 2;

/// Follows the items of a batch that may use the space below the free-space floor.
const FREES_SPACE: u8 = 1;
/// One of these follows `FREES_SPACE` unless the batch is a removal. Version 5 ignores them.
const RESERVE: u8 = 1;
const ESSENTIAL: u8 = 2;

pub(crate) fn encode_batch(batch: &WriteBatch, class: SpaceClass) -> Bytes {
    let mut out = Vec::with_capacity(batch.weight() + 64);
    match batch.idempotency() {
        None => out.push(0),
        Some((key, hash)) => {
            out.push(1);
            out.put_bytes(key.as_str().as_bytes());
            out.extend_from_slice(&hash.0);
        }
    }
    out.put_varint(batch.items().len() as u64);
    for Item { key, mutation, condition } in batch.items() {
        out.put_bytes(key.as_bytes());
        match condition {
            None => out.push(0),
            Some(Condition::Revision(revision)) => {
                out.push(1);
                out.put_varint(revision.0);
            }
            Some(Condition::Present) => out.push(2),
            Some(Condition::Absent) => out.push(3),
            Some(Condition::UnmodifiedSince(time)) => {
                out.push(4);
                out.put_time(*time);
            }
        }
        match mutation {
            Mutation::Put { value, ttl } => {
                out.push(0);
                out.put_varint(ttl.map_or(0, Ttl::code));
                put_value(&mut out, value);
            }
            Mutation::Update { value } => {
                out.push(1);
                put_value(&mut out, value);
            }
            Mutation::Delete => out.push(2),
            Mutation::Check => out.push(3),
            Mutation::Patch(patch) => {
                out.push(4);
                put_patch(&mut out, patch);
            }
        }
    }
    out.extend(match class {
        SpaceClass::Reserve => [FREES_SPACE, RESERVE],
        SpaceClass::Essential => [FREES_SPACE, ESSENTIAL],
        SpaceClass::Removal if !batch.only_deletes() => [FREES_SPACE, 0],
        _ => [0, 0],
    });
    out.put_varint(batch.request_count() as u64);
    out.into()
}

pub(crate) fn decode_batch(body: &Bytes) -> DecodeResult<(WriteBatch, SpaceClass)> {
    let body = &mut BodyReader::new(body);
    let idempotency = match body.tag()? {
        0 => None,
        _ => {
            let key = IdempotencyKey::new(body.string()?).map_err(|_| DecodeError::OutOfRange)?;
            Some((key, RequestHash(body.rest.take_array()?)))
        }
    };
    let items = body.list(|body| {
        let key = body.key()?;
        let condition = match body.tag()? {
            0 => None,
            1 => Some(Condition::Revision(Revision(body.varint()?))),
            2 => Some(Condition::Present),
            3 => Some(Condition::Absent),
            4 => Some(Condition::UnmodifiedSince(body.rest.take_time()?)),
            _ => return Err(DecodeError::OutOfRange),
        };
        let mutation = match body.tag()? {
            0 => Mutation::Put { ttl: take_ttl(body)?, value: body.value()? },
            1 => Mutation::Update { value: body.value()? },
            2 => Mutation::Delete,
            3 => Mutation::Check,
            4 => Mutation::Patch(take_patch(body)?),
            _ => return Err(DecodeError::OutOfRange),
        };
        Ok(Item { key, mutation, condition })
    })?;

    let batch = match idempotency {
        // This may be the commit of a transaction, which can have more items than `WriteBatch::new`
        // allows.
        None => WriteBatch::last_of_each(items),
        Some((key, hash)) => WriteBatch::new(items, Some(key)).map(|batch| batch.for_request(hash)),
    };
    let batch = batch.map_err(|_| DecodeError::OutOfRange)?;
    let class = match body.rest {
        [FREES_SPACE, RESERVE, ..] => SpaceClass::Reserve,
        [FREES_SPACE, ESSENTIAL, ..] => SpaceClass::Essential,
        [FREES_SPACE, ..] => SpaceClass::Removal,
        _ => SpaceClass::of(&batch),
    };
    // Earlier versions omit the count, and the zeros before it.
    body.rest = body.rest.get(2..).unwrap_or_default();
    let request_count = if body.rest.is_empty() { 1 } else { body.size()? };
    Ok((batch.with_request_count(request_count), class))
}

pub(crate) fn encode_restore(batch: &RestoreBatch) -> Bytes {
    let mut out = Vec::with_capacity(batch.weight() + 64);
    out.put_varint(batch.expected().0);
    out.put_varint(batch.items().len() as u64);
    for RestoreItem { key, header, value } in batch.items() {
        out.put_bytes(key.as_bytes());
        header.encode(&mut out);
        put_value(&mut out, value);
    }
    out.into()
}

pub(crate) fn decode_restore(body: &Bytes) -> DecodeResult<RestoreBatch> {
    let body = &mut BodyReader::new(body);
    let expected = Revision(body.varint()?);
    let items = body.list(|body| {
        Ok(RestoreItem { key: body.key()?, header: body.header()?, value: body.value()? })
    })?;
    RestoreBatch::new(expected, items).map_err(|_| DecodeError::OutOfRange)
}

fn put_failed(out: &mut Vec<u8>, failed: &[FailedCondition]) {
    out.put_varint(failed.len() as u64);
    for FailedCondition { index, current } in failed {
        out.put_varint(*index as u64);
        put_optional_header(out, current.as_ref());
    }
}

fn take_failed(body: &mut BodyReader<'_>) -> DecodeResult<Vec<FailedCondition>> {
    body.list(|body| {
        Ok(FailedCondition { index: body.size()?, current: take_optional_header(body)? })
    })
}

/// An outcome that can be encoded in a reply.
pub(crate) trait WireOutcome: Sized {
    fn encode(&self, out: &mut Vec<u8>);
    fn decode(body: &mut BodyReader<'_>) -> DecodeResult<Self>;
}

impl WireOutcome for Outcome {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Applied(Applied { revision, stamp, items, values, replayed }) => {
                out.push(if *replayed { 1 } else { 0 });
                out.put_varint(revision.0);
                out.put_time(*stamp);

                out.put_varint(items.len() as u64);
                for ItemOutcome { kind, header } in items {
                    out.push(kind.as_byte());
                    put_optional_header(out, header.as_ref());
                }

                out.put_varint(values.len() as u64);
                for (index, value) in values {
                    out.put_varint(*index as u64);
                    put_value(out, value);
                }
            }
            Self::Unchanged => out.push(2),
            Self::ConditionFailed(failed) => {
                out.push(3);
                put_failed(out, failed);
            }
            Self::IdempotencyMismatch => out.push(4),
            Self::PatchFailed(items) => {
                out.push(5);
                out.put_varint(items.len() as u64);
                for FailedPatch { index, reason } in items {
                    out.put_varint(*index as u64);
                    put_patch_conflict(out, *reason);
                }
            }
        }
    }

    fn decode(body: &mut BodyReader<'_>) -> DecodeResult<Self> {
        match body.tag()? {
            tag @ (0 | 1) => {
                let (revision, stamp) = (Revision(body.varint()?), body.rest.take_time()?);
                let items = body.list(|body| {
                    let kind = Kind::from_byte(body.tag()?).ok_or(DecodeError::OutOfRange)?;
                    Ok(ItemOutcome { kind, header: take_optional_header(body)? })
                })?;
                let values = body.list(|body| Ok((body.size()?, body.value()?)))?;
                Ok(Self::Applied(Applied { revision, stamp, items, values, replayed: tag == 1 }))
            }
            2 => Ok(Self::Unchanged),
            3 => Ok(Self::ConditionFailed(take_failed(body)?)),
            4 => Ok(Self::IdempotencyMismatch),
            5 => Ok(Self::PatchFailed(body.list(|body| {
                Ok(FailedPatch { index: body.size()?, reason: take_patch_conflict(body)? })
            })?)),
            _ => Err(DecodeError::OutOfRange),
        }
    }
}

impl WireOutcome for RestoreOutcome {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Restored { applied } => {
                out.push(0);
                out.put_varint(applied.0);
            }
            Self::RevisionMismatch { applied } => {
                out.push(1);
                out.put_varint(applied.0);
            }
            Self::Occupied(failed) => {
                out.push(2);
                put_failed(out, failed);
            }
            Self::Ahead(indexes) => {
                out.push(3);
                out.put_varint(indexes.len() as u64);
                indexes.iter().for_each(|index| out.put_varint(*index as u64));
            }
        }
    }

    fn decode(body: &mut BodyReader<'_>) -> DecodeResult<Self> {
        match body.tag()? {
            0 => Ok(Self::Restored { applied: Revision(body.varint()?) }),
            1 => Ok(Self::RevisionMismatch { applied: Revision(body.varint()?) }),
            2 => Ok(Self::Occupied(take_failed(body)?)),
            3 => Ok(Self::Ahead(body.list(BodyReader::size)?)),
            _ => Err(DecodeError::OutOfRange),
        }
    }
}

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

/// Encodes an error as four fields: a tag for the kind of error, the limit for `TooLarge`
/// (otherwise 0), a message, and the reason code of a rejection. A node that does not recognize the
/// reason code can still tell from the tag whether the write may have been applied.
fn put_error(out: &mut Vec<u8>, error: &StoreError) {
    let (tag, number, text, code) = match error {
        StoreError::Rejected(rejection) | StoreError::Unknown(rejection) => {
            let tag = match rejection.class {
                RejectionClass::OutcomeUnknown => 0,
                RejectionClass::RateLimited | RejectionClass::Overloaded => 1,
                RejectionClass::Unavailable if rejection.reason == RejectionReason::DataDamaged => {
                    7
                }
                RejectionClass::Unavailable => 2,
                RejectionClass::NoSpace => 6,
            };
            (tag, 0, rejection.cause.as_deref().unwrap_or_default(), rejection.reason.code())
        }
        StoreError::Corrupt(detail) => (8, 0, detail.as_str(), ""),
        StoreError::Read(reason) => (9, 0, reason.as_str(), ""),
        StoreError::TooLarge { limit } => (10, *limit, "", ""),
        StoreError::Checkpoint(_)
        | StoreError::Membership(_)
        | StoreError::Purged
        | StoreError::NotSupported(_) => {
            (0, 0, "the leader returned an unexpected error", RejectionReason::StoreFailed.code())
        }
    };
    out.push(tag);
    out.put_varint(number);
    out.put_bytes(text.as_bytes());
    out.put_bytes(code.as_bytes());
}

fn take_error(body: &mut BodyReader<'_>) -> DecodeResult<StoreError> {
    let (tag, number) = (body.tag()?, body.varint()?);
    let cause = body.string()?.to_owned();
    let code = body.string()?;
    let reason = RejectionReason::ALL
        .iter()
        .copied()
        .find(|reason| reason.code() == code)
        .unwrap_or(RejectionReason::Unspecified);
    Ok(match tag {
        0 => reason.outcome_unknown(cause),
        1 | 2 if cause.is_empty() => reason.into(),
        1 | 2 => reason.caused_by(cause),
        6 => RejectionReason::DiskFull.caused_by(cause),
        7 => RejectionReason::DataDamaged.into(),
        8 => StoreError::Corrupt(cause),
        9 => StoreError::Read(cause),
        10 => StoreError::TooLarge { limit: number },
        _ => return Err(DecodeError::OutOfRange),
    })
}

#[cfg(test)]
mod tests;
