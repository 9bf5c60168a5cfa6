//! The string commands. This file has `GET`, `SET` and their variants. Only a plain `GET` returns a
//! hash, as its JSON text.

pub(super) mod counters;
pub(super) mod lcs;
pub(super) mod puts;
pub(super) mod ranges;
pub(super) mod set_options;
pub(super) mod values;

use bytes::Bytes;
use kvstore_service::Permission;
use kvstore_structures::TransactionValue;
use kvstore_types::Key;

use self::{
    set_options::{ExpiryOption, KeyCondition, SetOptions},
    values::{read_string, read_text},
};
use super::{
    options::expire_time::{EX, ExpireTime, PX},
    value_types::read_type,
};
use crate::{
    error::{CommandError, WRONG_TYPE},
    handler::{
        arguments::{keyword, pairs, split},
        command::{CommandContext, CommandResult},
        side_effects::SideEffect,
    },
    protocol::reply::Reply,
};

pub(super) fn get(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], _) = split(arguments)?;
    let content = read_text(context, &context.key(name)?)?;
    Ok(content.map(|content| content.bytes).into())
}

pub(super) fn value(
    context: &mut CommandContext<'_>,
    key: &Key,
) -> Result<Option<Bytes>, CommandError> {
    Ok(read_string(context, key)?.map(|content| content.bytes))
}

pub(super) fn set(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, bytes], options) = split(arguments)?;
    let parsed = SetOptions::parse("set", options);
    if parsed.is_err() {
        log_newer_option(context, options)?;
    }
    let options = parsed?;
    store(context, "set", name, bytes, &options)
}

/// Logs a condition that `SET` has in Redis 8 or Valkey. Other unknown words may be values.
#[cold]
fn log_newer_option(
    context: &mut CommandContext<'_>,
    options: &[Bytes],
) -> Result<(), CommandError> {
    let is_newer = |word: &&Bytes| matches!(&*keyword(word), "ifeq" | "ifne" | "ifdeq" | "ifdne");
    let Some(option) = options.iter().find(is_newer) else { return Ok(()) };
    context.cause(SideEffect::LogUnsupportedOption("SET", option.clone()))
}

/// Stores a value according to the options, and returns the reply of `SET`.
fn store(
    context: &mut CommandContext<'_>,
    command: &str,
    name: &[u8],
    bytes: &Bytes,
    options: &SetOptions<'_>,
) -> CommandResult {
    let expire_time = match options.expiry {
        ExpiryOption::At(unit, time) => {
            Some(ExpireTime::parse_positive(command, unit, time, context.now_ms())?)
        }
        _ => None,
    };

    let key = context.key(name)?;
    let previous =
        if options.returns_previous { Some(Reply::from(value(context, &key)?)) } else { None };
    if let Some(condition) = options.condition {
        let exists = context.view.contains(&key, Permission::Write)?;
        let state = if exists { KeyCondition::Exists } else { KeyCondition::Missing };
        if state != condition {
            return Ok(previous.unwrap_or(Reply::Null));
        }
    }

    let ttl = match expire_time {
        Some(expire_time) => expire_time.ttl(context)?,
        None if options.expiry == ExpiryOption::Keep => {
            context.view.expiry_before_write(&key)?.ttl()
        }
        None => None,
    };

    let has_already_expired = expire_time.is_some() && ttl.is_none();
    if has_already_expired {
        context.view.delete(&key)?;
    } else {
        context.view.put(&key, TransactionValue { bytes: bytes.clone(), media_type: None, ttl })?;
    }
    Ok(previous.unwrap_or(Reply::OK))
}

pub(super) fn setex(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, time, bytes], _) = split(arguments)?;
    let options = SetOptions { expiry: ExpiryOption::At(EX, time), ..SetOptions::default() };
    store(context, "setex", name, bytes, &options)
}

pub(super) fn psetex(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, time, bytes], _) = split(arguments)?;
    let options = SetOptions { expiry: ExpiryOption::At(PX, time), ..SetOptions::default() };
    store(context, "psetex", name, bytes, &options)
}

pub(super) fn setnx(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, bytes], _) = split(arguments)?;
    let options = SetOptions { condition: Some(KeyCondition::Missing), ..SetOptions::default() };
    Ok((store(context, "setnx", name, bytes, &options)? == Reply::OK).into())
}

pub(super) fn getset(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, bytes], _) = split(arguments)?;
    let options = SetOptions { returns_previous: true, ..SetOptions::default() };
    store(context, "getset", name, bytes, &options)
}

pub(super) fn getdel(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], _) = split(arguments)?;
    let key = context.key(name)?;
    let Some(bytes) = value(context, &key)? else { return Ok(Reply::Null) };
    context.view.delete(&key)?;
    Ok(Reply::Bulk(bytes))
}

pub(super) fn getex(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], options) = split(arguments)?;
    let options = SetOptions::parse("getex", options)?;
    let key = context.key(name)?;

    let Some(content) = read_string(context, &key)? else { return Ok(Reply::Null) };
    match options.expiry {
        ExpiryOption::At(unit, time) => {
            let expire_time = ExpireTime::parse_positive("getex", unit, time, context.now_ms())?;
            expire_time.apply(context, &key)?;
        }
        ExpiryOption::Persist if content.ttl.is_some() => context.view.set_ttl(&key, None)?,
        _ => {}
    }
    Ok(Reply::Bulk(content.bytes))
}

pub(super) fn mget(context: &mut CommandContext<'_>, names: &[Bytes]) -> CommandResult {
    context.charge(names.len() * size_of::<Reply>())?;

    let mut replies = Vec::with_capacity(names.len());
    for name in names {
        replies.push(match value(context, &context.key(name)?) {
            // The only possible `Text` error here is `WRONGTYPE`, for which `MGET` returns null.
            Err(CommandError::Text(_)) => Reply::Null,
            bytes => bytes?.into(),
        });
    }

    Ok(Reply::Array(replies))
}

pub(super) fn mset(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    for [name, bytes] in pairs("mset", arguments)? {
        store(context, "mset", name, bytes, &SetOptions::default())?;
    }
    Ok(Reply::OK)
}

pub(super) fn msetnx(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    for [name, _] in pairs("msetnx", arguments)? {
        if context.view.contains(&context.key(name)?, Permission::Write)? {
            return Ok(false.into());
        }
    }
    mset(context, arguments).map(|_| true.into())
}

pub(super) fn strlen(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], _) = split(arguments)?;
    let key = context.key(name)?;

    match read_type(context, &key)? {
        None => Ok(Reply::Integer(0)),
        Some("string") => Ok(context.view.value_len(&key)?.unwrap_or(0).into()),
        Some(_) => Err(WRONG_TYPE),
    }
}
