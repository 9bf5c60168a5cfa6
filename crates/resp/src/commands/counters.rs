//! Counters: INCR and its family. A new one is a JSON number, as those that HTTP makes.

use bytes::Bytes;
use kvstore_service::Content;
use kvstore_types::{Key, MediaType};

use super::values::string;
use crate::{
    command::{Answer, Context, split, whole_number},
    error::{Failure, NOT_FINITE, NOT_FLOAT, OVERFLOW},
    hash::is_json,
    numbers::Float,
    reply::Reply,
};

/// What a command adds; `None` where it is no increment of a whole number.
pub(crate) fn increment_of(command: &str, arguments: &[Bytes]) -> Option<Result<i64, Failure>> {
    Some(match (command, arguments) {
        ("incr", _) => Ok(1),
        ("decr", _) => Ok(-1),
        ("incrby", [_, by]) => whole_number(by),
        ("decrby", [_, by]) => whole_number(by)
            .and_then(|by| by.checked_neg().ok_or(Failure::text("ERR decrement would overflow"))),
        _ => return None,
    })
}

fn counter(context: &mut Context<'_>, key: &Key) -> Result<Content, Failure> {
    let zero = || Content {
        bytes: Bytes::from_static(b"0"),
        media_type: Some(MediaType::json()),
        ttl: None,
    };
    Ok(string(context, key)?.unwrap_or_else(zero))
}

fn digits(content: &Content) -> &[u8] {
    if is_json(content) { content.bytes.trim_ascii() } else { &content.bytes }
}

pub(super) fn increment(context: &mut Context<'_>, command: &str, arguments: &[Bytes]) -> Answer {
    let ([name], _) = split(arguments)?;
    let by = increment_of(command, arguments).ok_or_else(|| Failure::arity(command))??;
    let key = context.key(name)?;
    let before = counter(context, &key)?;
    let sum = whole_number(digits(&before))?.checked_add(by).ok_or(OVERFLOW)?;
    context.view.put(&key, Content { bytes: sum.to_string().into(), ..before })?;
    Ok(Reply::Integer(sum))
}

pub(super) fn incrbyfloat(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name, by], _) = split(arguments)?;
    let key = context.key(name)?;
    let before = counter(context, &key)?;
    let (number, by) = Float::parse(digits(&before)).zip(Float::parse(by)).ok_or(NOT_FLOAT)?;
    let sum = Bytes::from(number.plus(by).ok_or(NOT_FINITE)?);
    context.view.put(&key, Content { bytes: sum.clone(), ..before })?;
    Ok(Reply::Bulk(sum))
}
