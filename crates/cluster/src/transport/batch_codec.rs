//! The wire format of writes that are forwarded to the leader, and of the leader's replies.
//!
//! ```text
//! batch    idempotency key and request hash (optional), items, space class, request count
//! item     key, condition, mutation
//! restore  expected revision, items (each a key, a header and a value)
//! reply    applied entries (8 bytes), then `NOT_LEADER`, `DONE` + outcome, or `FAILED` + error
//! ```
//!
//! The *space class* determines how little free disk space the leader may have and still accept the
//! batch. The *request count* is the number of client requests that the batch combines.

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

impl<T> WriteReply<T> {
    /// Returns whether the reply leaves open whether the write was applied.
    pub(crate) const fn is_outcome_unknown(&self) -> bool {
        matches!(self, Self::Done(Err(StoreError::Unknown(_))))
    }
}

const NOT_LEADER: u8 = 0;
const DONE: u8 = 1;
const FAILED: u8 = 2;

// A batch's `SpaceClass` is encoded as two bytes after its items. The first byte is `FREES_SPACE`
// if the batch may use the space below the free-space threshold, even if the batch adds data. The
// second byte then selects the class, and a node with message version 5 ignores that byte.
//
//   bytes   class       writes
//   1 0     Removal     pops and trims, whose items are not all deletes
//   1 1     Reserve     writes that keep a worker of a job queue running
//   1 2     Essential   writes whose rejection would lose a job or block the recovery
//   0 0     implied     ordinary writes and plain deletes, which `SpaceClass::of` tells apart
const FREES_SPACE: u8 = 1;
const REMOVAL: u8 = 0;
const RESERVE: u8 = 1;
const ESSENTIAL: u8 = 2;
/// The two bytes that tell the leader to derive the class from the batch.
const IMPLIED_CLASS: [u8; 2] = [0, 0];

// The tags of an `Outcome`.
const APPLIED: u8 = 0;
const REPLAYED: u8 = 1;
const UNCHANGED: u8 = 2;
const CONDITION_FAILED: u8 = 3;
const IDEMPOTENCY_MISMATCH: u8 = 4;
const PATCH_FAILED: u8 = 5;

// The tags for the kinds of errors.
const ERROR_OUTCOME_UNKNOWN: u8 = 0;
const ERROR_OVERLOADED: u8 = 1;
const ERROR_UNAVAILABLE: u8 = 2;
const ERROR_NO_SPACE: u8 = 6;
const ERROR_DATA_DAMAGED: u8 = 7;
const ERROR_CORRUPT: u8 = 8;
const ERROR_READ: u8 = 9;
const ERROR_TOO_LARGE: u8 = 10;

pub(crate) fn encode_batch(batch: &WriteBatch, class: SpaceClass) -> Bytes {
    let mut out = Vec::with_capacity(batch.weight() + 64);
    put_idempotency(&mut out, batch);

    out.put_varint(batch.items().len() as u64);
    for Item { key, mutation, condition } in batch.items() {
        out.put_bytes(key.as_bytes());
        put_condition(&mut out, condition.as_ref());
        put_mutation(&mut out, mutation);
    }

    put_space_class(&mut out, class, batch);
    out.put_varint(batch.request_count() as u64);
    out.into()
}

pub(crate) fn decode_batch(body: &Bytes) -> DecodeResult<(WriteBatch, SpaceClass)> {
    let body = &mut BodyReader::new(body);
    let idempotency = take_idempotency(body)?;
    let items = body.list(|body| {
        let key = body.key()?;
        let condition = take_condition(body)?;
        let mutation = take_mutation(body)?;
        Ok(Item { key, mutation, condition })
    })?;

    let batch = match idempotency {
        // This may be the commit of a transaction, which can have more items than `WriteBatch::new`
        // allows.
        None => WriteBatch::last_of_each(items),
        Some((key, hash)) => WriteBatch::new(items, Some(key)).map(|batch| batch.for_request(hash)),
    };
    let batch = batch.map_err(|_| DecodeError::OutOfRange)?;

    let class = take_space_class(body, &batch);
    // Earlier versions omit the count.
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

fn put_idempotency(out: &mut Vec<u8>, batch: &WriteBatch) {
    match batch.idempotency() {
        None => out.push(0),
        Some((key, hash)) => {
            out.push(1);
            out.put_bytes(key.as_str().as_bytes());
            out.extend_from_slice(&hash.0);
        }
    }
}

fn take_idempotency(
    body: &mut BodyReader<'_>,
) -> DecodeResult<Option<(IdempotencyKey, RequestHash)>> {
    if body.tag()? == 0 {
        return Ok(None);
    }

    let key = IdempotencyKey::new(body.string()?).map_err(|_| DecodeError::OutOfRange)?;
    let hash = RequestHash(body.rest.take_array()?);
    Ok(Some((key, hash)))
}

fn put_condition(out: &mut Vec<u8>, condition: Option<&Condition>) {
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
}

fn take_condition(body: &mut BodyReader<'_>) -> DecodeResult<Option<Condition>> {
    Ok(match body.tag()? {
        0 => None,
        1 => Some(Condition::Revision(Revision(body.varint()?))),
        2 => Some(Condition::Present),
        3 => Some(Condition::Absent),
        4 => Some(Condition::UnmodifiedSince(body.rest.take_time()?)),
        _ => return Err(DecodeError::OutOfRange),
    })
}

fn put_mutation(out: &mut Vec<u8>, mutation: &Mutation) {
    match mutation {
        Mutation::Put { value, ttl } => {
            out.push(0);
            out.put_varint(ttl.map_or(0, Ttl::code));
            put_value(out, value);
        }
        Mutation::Update { value } => {
            out.push(1);
            put_value(out, value);
        }
        Mutation::Delete => out.push(2),
        Mutation::Check => out.push(3),
        Mutation::Patch(patch) => {
            out.push(4);
            put_patch(out, patch);
        }
    }
}

fn take_mutation(body: &mut BodyReader<'_>) -> DecodeResult<Mutation> {
    Ok(match body.tag()? {
        0 => Mutation::Put { ttl: take_ttl(body)?, value: body.value()? },
        1 => Mutation::Update { value: body.value()? },
        2 => Mutation::Delete,
        3 => Mutation::Check,
        4 => Mutation::Patch(take_patch(body)?),
        _ => return Err(DecodeError::OutOfRange),
    })
}

/// Appends the two bytes of the class.
fn put_space_class(out: &mut Vec<u8>, class: SpaceClass, batch: &WriteBatch) {
    out.extend(match class {
        SpaceClass::Reserve => [FREES_SPACE, RESERVE],
        SpaceClass::Essential => [FREES_SPACE, ESSENTIAL],
        SpaceClass::Removal if !batch.only_deletes() => [FREES_SPACE, REMOVAL],
        _ => IMPLIED_CLASS,
    });
}

fn take_space_class(body: &mut BodyReader<'_>, batch: &WriteBatch) -> SpaceClass {
    let class = match body.rest {
        [FREES_SPACE, RESERVE, ..] => SpaceClass::Reserve,
        [FREES_SPACE, ESSENTIAL, ..] => SpaceClass::Essential,
        [FREES_SPACE, ..] => SpaceClass::Removal,
        _ => SpaceClass::of(batch),
    };

    // Earlier versions omit the zeros, so the message may end before the second byte.
    body.rest = body.rest.get(2..).unwrap_or_default();
    class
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
                out.push(if *replayed { REPLAYED } else { APPLIED });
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
            Self::Unchanged => out.push(UNCHANGED),
            Self::ConditionFailed(failed) => {
                out.push(CONDITION_FAILED);
                put_failed(out, failed);
            }
            Self::IdempotencyMismatch => out.push(IDEMPOTENCY_MISMATCH),
            Self::PatchFailed(items) => {
                out.push(PATCH_FAILED);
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
            tag @ (APPLIED | REPLAYED) => {
                let revision = Revision(body.varint()?);
                let stamp = body.rest.take_time()?;
                let items = body.list(|body| {
                    let kind = Kind::from_byte(body.tag()?).ok_or(DecodeError::OutOfRange)?;
                    Ok(ItemOutcome { kind, header: take_optional_header(body)? })
                })?;
                let values = body.list(|body| Ok((body.size()?, body.value()?)))?;
                let replayed = tag == REPLAYED;
                Ok(Self::Applied(Applied { revision, stamp, items, values, replayed }))
            }
            UNCHANGED => Ok(Self::Unchanged),
            CONDITION_FAILED => Ok(Self::ConditionFailed(take_failed(body)?)),
            IDEMPOTENCY_MISMATCH => Ok(Self::IdempotencyMismatch),
            PATCH_FAILED => Ok(Self::PatchFailed(body.list(|body| {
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
                for index in indexes {
                    out.put_varint(*index as u64);
                }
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

/// The fields of an error in a reply. A node that does not recognize the reason code can still tell
/// from the tag whether the write may have been applied.
#[derive(Default)]
struct WireError<'a> {
    /// The kind of error.
    tag: u8,
    /// The limit for `TooLarge`, and otherwise 0.
    limit: u64,
    message: &'a str,
    /// The reason code of a rejection.
    code: &'a str,
}

impl<'a> WireError<'a> {
    fn new(error: &'a StoreError) -> Self {
        match error {
            StoreError::Rejected(rejection) | StoreError::Unknown(rejection) => {
                let tag = match rejection.class {
                    RejectionClass::OutcomeUnknown => ERROR_OUTCOME_UNKNOWN,
                    RejectionClass::RateLimited | RejectionClass::Overloaded => ERROR_OVERLOADED,
                    RejectionClass::Unavailable
                        if rejection.reason == RejectionReason::DataDamaged =>
                    {
                        ERROR_DATA_DAMAGED
                    }
                    RejectionClass::Unavailable => ERROR_UNAVAILABLE,
                    RejectionClass::NoSpace => ERROR_NO_SPACE,
                };
                let message = rejection.cause.as_deref().unwrap_or_default();
                Self { tag, limit: 0, message, code: rejection.reason.code() }
            }
            StoreError::Corrupt(message) => Self { tag: ERROR_CORRUPT, message, ..Self::default() },
            StoreError::Read(message) => Self { tag: ERROR_READ, message, ..Self::default() },
            StoreError::TooLarge { limit } => {
                Self { tag: ERROR_TOO_LARGE, limit: *limit, ..Self::default() }
            }
            StoreError::Checkpoint(_)
            | StoreError::Membership(_)
            | StoreError::Purged
            | StoreError::NotSupported(_) => Self {
                tag: ERROR_OUTCOME_UNKNOWN,
                limit: 0,
                message: "the leader returned an unexpected error",
                code: RejectionReason::StoreFailed.code(),
            },
        }
    }
}

fn put_error(out: &mut Vec<u8>, error: &StoreError) {
    let WireError { tag, limit, message, code } = WireError::new(error);
    out.push(tag);
    out.put_varint(limit);
    out.put_bytes(message.as_bytes());
    out.put_bytes(code.as_bytes());
}

fn take_error(body: &mut BodyReader<'_>) -> DecodeResult<StoreError> {
    let tag = body.tag()?;
    let limit = body.varint()?;
    let cause = body.string()?.to_owned();
    let code = body.string()?;

    // The code is empty unless the error is a rejection, and a newer node may send an unknown one.
    let known_reason = RejectionReason::ALL.iter().copied().find(|reason| reason.code() == code);
    let reason = known_reason.unwrap_or(RejectionReason::Unspecified);

    Ok(match tag {
        ERROR_OUTCOME_UNKNOWN => reason.outcome_unknown(cause),
        ERROR_OVERLOADED | ERROR_UNAVAILABLE if cause.is_empty() => reason.into(),
        ERROR_OVERLOADED | ERROR_UNAVAILABLE => reason.caused_by(cause),
        ERROR_NO_SPACE => RejectionReason::DiskFull.caused_by(cause),
        ERROR_DATA_DAMAGED => RejectionReason::DataDamaged.into(),
        ERROR_CORRUPT => StoreError::Corrupt(cause),
        ERROR_READ => StoreError::Read(cause),
        ERROR_TOO_LARGE => StoreError::TooLarge { limit },
        _ => return Err(DecodeError::OutOfRange),
    })
}

#[cfg(test)]
mod tests;
