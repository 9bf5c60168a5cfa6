//! The wire format of writes that are forwarded to the leader. `reply.rs` has the reply.
//!
//! ```text
//! batch    idempotency key and request hash (optional), items, space class, request count,
//!          indexes of the recreated items (omitted if there are none)
//! item     key, condition, mutation
//! restore  expected revision, items (each a key, a header and a value)
//! ```
//!
//! The *space class* determines how little free disk space the leader may have and still accept the
//! batch. The *request count* is the number of client requests that the batch combines.

mod error;
mod outcome;
mod reply;
mod space_class;

use bytes::Bytes;
use kvstore_storage::SpaceClass;
use kvstore_types::{
    Condition, DecodeError, IdempotencyKey, Item, Mutation, RequestHash, RestoreBatch, RestoreItem,
    Revision, Ttl, WriteBatch,
    encoding::{Reader as _, Writer as _},
};

use self::space_class::{put_space_class, take_space_class};
pub(crate) use self::{
    outcome::WireOutcome,
    reply::{WriteReply, decode_write_reply, encode_write_reply},
};
use super::value_codec::{BodyReader, DecodeResult, put_patch, put_value, take_patch, take_ttl};

// The tags of an item's condition.
const NO_CONDITION: u8 = 0;
const IF_REVISION: u8 = 1;
const IF_PRESENT: u8 = 2;
const IF_ABSENT: u8 = 3;
const IF_UNMODIFIED_SINCE: u8 = 4;

// The tags of an item's mutation.
const PUT: u8 = 0;
const UPDATE: u8 = 1;
const DELETE: u8 = 2;
const CHECK: u8 = 3;
const PATCH: u8 = 4;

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
    if !batch.recreated().is_empty() {
        out.put_varint(batch.recreated().len() as u64);
        batch.recreated().iter().for_each(|index| out.put_varint(*index as u64));
    }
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

    let class = take_space_class(body, &batch)?;
    let request_count = body.size()?;
    let recreated = if body.rest.is_empty() { Vec::new() } else { body.list(BodyReader::size)? };
    Ok((batch.with_request_count(request_count).with_recreated(recreated), class))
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
        None => out.push(NO_CONDITION),
        Some(Condition::Revision(revision)) => {
            out.push(IF_REVISION);
            out.put_varint(revision.0);
        }
        Some(Condition::Present) => out.push(IF_PRESENT),
        Some(Condition::Absent) => out.push(IF_ABSENT),
        Some(Condition::UnmodifiedSince(time)) => {
            out.push(IF_UNMODIFIED_SINCE);
            out.put_time(*time);
        }
    }
}

fn take_condition(body: &mut BodyReader<'_>) -> DecodeResult<Option<Condition>> {
    Ok(match body.tag()? {
        NO_CONDITION => None,
        IF_REVISION => Some(Condition::Revision(Revision(body.varint()?))),
        IF_PRESENT => Some(Condition::Present),
        IF_ABSENT => Some(Condition::Absent),
        IF_UNMODIFIED_SINCE => Some(Condition::UnmodifiedSince(body.rest.take_time()?)),
        _ => return Err(DecodeError::OutOfRange),
    })
}

fn put_mutation(out: &mut Vec<u8>, mutation: &Mutation) {
    match mutation {
        Mutation::Put { value, ttl } => {
            out.push(PUT);
            out.put_varint(ttl.map_or(0, Ttl::code));
            put_value(out, value);
        }
        Mutation::Update { value } => {
            out.push(UPDATE);
            put_value(out, value);
        }
        Mutation::Delete => out.push(DELETE),
        Mutation::Check => out.push(CHECK),
        Mutation::Patch(patch) => {
            out.push(PATCH);
            put_patch(out, patch);
        }
    }
}

fn take_mutation(body: &mut BodyReader<'_>) -> DecodeResult<Mutation> {
    Ok(match body.tag()? {
        PUT => Mutation::Put { ttl: take_ttl(body)?, value: body.value()? },
        UPDATE => Mutation::Update { value: body.value()? },
        DELETE => Mutation::Delete,
        CHECK => Mutation::Check,
        PATCH => Mutation::Patch(take_patch(body)?),
        _ => return Err(DecodeError::OutOfRange),
    })
}

#[cfg(test)]
mod tests;
