//! Hashes, each stored as a JSON object whose members are texts. A member that HTTP wrote as another type reads as its JSON, and stays as it is.

use std::borrow::Cow;

use bytes::Bytes;
use indexmap::IndexMap;
use kvstore_service::Content;
use kvstore_types::{Key, MediaType, Projection};
use serde_json::value::RawValue;

use super::{scan, strings::pairs, values::is_hash};
use crate::{
    command::{Answer, Context, split, whole_number},
    error::{Failure, NOT_FINITE, NOT_FLOAT, OVERFLOW, REPLY_TOO_LARGE, SYNTAX, WRONG_TYPE},
    escape,
    limits::REPLIES_BYTES_MAX,
    numbers::{Float, integer},
    reply::Reply,
};

/// The fields of a hash in their order, each with the JSON of its value.
#[derive(Default)]
struct Hash<'a> {
    fields: IndexMap<String, Cow<'a, str>>,
    is_changed: bool,
}

impl<'a> Hash<'a> {
    fn parse(content: Option<&'a Content>) -> Result<Self, Failure> {
        let Some(content) = content else { return Ok(Self::default()) };
        let members = is_hash(content).then(|| serde_json::from_slice::<IndexMap<String, &RawValue>>(&content.bytes).ok());
        let fields = members.flatten().ok_or(WRONG_TYPE)?.into_iter().map(|(field, value)| (field, value.get().into()));
        Ok(Self { fields: fields.collect(), is_changed: false })
    }

    fn get(&self, field: &[u8]) -> Option<Bytes> {
        self.fields.get(&*escape::to_text(field)).map(|json| bytes_of(json))
    }

    /// Whether the field is new.
    fn set(&mut self, field: &[u8], value: &[u8]) -> bool {
        self.is_changed = true;
        self.fields.insert(escape::to_text(field).into_owned(), quoted(&escape::to_text(value)).into()).is_none()
    }

    /// Fields and values in turn.
    fn pairs(&self) -> impl Iterator<Item = [Bytes; 2]> {
        self.fields.iter().map(|(field, json)| [escape::to_bytes(field).into(), bytes_of(json)])
    }

    fn to_json(&self) -> Vec<u8> {
        let mut json = Vec::with_capacity(self.fields.iter().map(|(field, value)| field.len() + value.len() + 4).sum::<usize>() + 1);
        for (field, value) in &self.fields {
            json.push(if json.is_empty() { b'{' } else { b',' });
            // Writing a text to memory can't fail.
            let _ = serde_json::to_writer(&mut json, field);
            json.push(b':');
            json.extend_from_slice(value.as_bytes());
        }
        json.push(b'}');
        json
    }
}

fn quoted(text: &str) -> String {
    serde_json::to_string(text).unwrap_or_default()
}

fn bytes_of(json: &str) -> Bytes {
    serde_json::from_str::<String>(json).map_or_else(|_| json.as_bytes().to_vec(), |text| escape::to_bytes(&text)).into()
}

/// Runs a command on a hash, and stores it where that has changed it. The last field takes the key along.
fn with_hash(context: &mut Context<'_>, name: &[u8], command: impl FnOnce(&mut Hash<'_>) -> Answer) -> Answer {
    let key: Key = context.key(name)?;
    let before = context.view.get(&key, Projection::Full)?;
    let mut hash = Hash::parse(before.as_ref())?;
    let reply = command(&mut hash)?;
    if hash.is_changed && hash.fields.is_empty() {
        context.view.delete(&key)?;
    } else if hash.is_changed {
        let ttl = before.as_ref().and_then(|content| content.ttl);
        context.view.put(&key, Content { bytes: hash.to_json().into(), media_type: Some(MediaType::json()), ttl })?;
    }
    Ok(reply)
}

pub(super) fn hset(context: &mut Context<'_>, command: &str, arguments: &[Bytes]) -> Answer {
    let ([name], fields) = split(arguments)?;
    let fields = pairs(command, fields)?;
    with_hash(context, name, |hash| Ok(Reply::count(fields.iter().filter(|[field, value]| hash.set(field, value)).count())))
}

pub(super) fn hsetnx(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name, field, value], _) = split(arguments)?;
    with_hash(context, name, |hash| Ok((hash.get(field).is_none() && hash.set(field, value)).into()))
}

pub(super) fn hget(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name, field], _) = split(arguments)?;
    with_hash(context, name, |hash| Ok(hash.get(field).into()))
}

pub(super) fn hmget(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name], fields) = split(arguments)?;
    with_hash(context, name, |hash| {
        let mut bytes = 0;
        let values = fields.iter().map(|field| {
            let value = Reply::from(hash.get(field));
            bytes += value.weight();
            if bytes > REPLIES_BYTES_MAX { Err(REPLY_TOO_LARGE) } else { Ok(value) }
        });
        values.collect::<Result<_, _>>().map(Reply::Array)
    })
}

pub(super) fn hgetall(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name], _) = split(arguments)?;
    with_hash(context, name, |hash| Ok(Reply::Map(hash.pairs().flatten().map(Reply::Bulk).collect())))
}

pub(super) fn hkeys(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name], _) = split(arguments)?;
    with_hash(context, name, |hash| Ok(Reply::Array(hash.fields.keys().map(|field| Reply::bulk(escape::to_bytes(field))).collect())))
}

pub(super) fn hvals(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name], _) = split(arguments)?;
    with_hash(context, name, |hash| Ok(Reply::Array(hash.fields.values().map(|json| Reply::Bulk(bytes_of(json))).collect())))
}

pub(super) fn hdel(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name], fields) = split(arguments)?;
    let fields: std::collections::HashSet<_> = fields.iter().map(|field| escape::to_text(field)).collect();
    with_hash(context, name, |hash| {
        let before = hash.fields.len();
        hash.fields.retain(|field, _| !fields.contains(field.as_str()));
        hash.is_changed = hash.fields.len() < before;
        Ok(Reply::count(before - hash.fields.len()))
    })
}

pub(super) fn hexists(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name, field], _) = split(arguments)?;
    with_hash(context, name, |hash| Ok(hash.get(field).is_some().into()))
}

pub(super) fn hlen(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name], _) = split(arguments)?;
    with_hash(context, name, |hash| Ok(Reply::count(hash.fields.len())))
}

pub(super) fn hstrlen(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name, field], _) = split(arguments)?;
    with_hash(context, name, |hash| Ok(Reply::count(hash.get(field).map_or(0, |value| value.len()))))
}

pub(super) fn hincrby(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name, field, by], _) = split(arguments)?;
    let by = whole_number(by)?;
    with_hash(context, name, |hash| {
        let number = hash.get(field).map_or(Some(0), |value| integer(&value)).ok_or(Failure::text("ERR hash value is not an integer"))?;
        let sum = number.checked_add(by).ok_or(OVERFLOW)?;
        hash.set(field, sum.to_string().as_bytes());
        Ok(Reply::Integer(sum))
    })
}

pub(super) fn hincrbyfloat(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name, field, by], _) = split(arguments)?;
    let by = Some(Float::parse(by).ok_or(NOT_FLOAT)?).filter(|by| by.is_finite()).ok_or(Failure::text("ERR value is NaN or Infinity"))?;
    with_hash(context, name, |hash| {
        let number = hash.get(field).map_or(Some(Float::ZERO), |value| Float::parse(&value));
        let sum = number.ok_or(Failure::text("ERR hash value is not a float"))?.plus(by).ok_or(NOT_FINITE)?;
        hash.set(field, sum.as_bytes());
        Ok(Reply::bulk(sum))
    })
}

/// All fields are on the first page, as those of Redis's small hashes are.
pub(super) fn hscan(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name, cursor], options) = split(arguments)?;
    scan::cursor(cursor)?;
    with_hash(context, name, |hash| {
        let options = scan::Options::parse(if hash.fields.is_empty() { &[] } else { options })?;
        if options.type_name.is_some() {
            return Err(SYNTAX);
        }
        let found = hash.pairs().filter(|[field, _]| options.pattern.matches(field)).flatten().map(Reply::Bulk);
        Ok(Reply::Array(vec![Reply::bulk("0"), Reply::Array(found.collect())]))
    })
}
