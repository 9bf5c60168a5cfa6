//! `GET`, `SET` and related string commands. Reading a hash returns its JSON text, but editing a
//! hash as a string is rejected.

use bytes::Bytes;
use kvstore_service::{Permission, ReadRequirement, TransactionValue};
use kvstore_types::Key;

use super::{
    expiry::{EX, EXAT, Expiration, PX, PXAT, TimeUnit, future_ttl},
    values::{read_string, read_text},
};
use crate::{
    data::hash::is_json,
    error::{CommandError, SYNTAX},
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult, STEP_BYTES},
        properties::PutSink,
    },
    protocol::{numbers::integer, reply::Reply},
};

/// The expiration option of `SET` or `GETEX`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum ExpiryOption<'a> {
    #[default]
    Unspecified,
    Keep,
    Persist,
    At(TimeUnit, &'a [u8]),
}

#[derive(Debug, Default)]
struct SetOptions<'a> {
    /// `Some(true)` for `XX` (the key must exist) and `Some(false)` for `NX` (it must not).
    must_exist: Option<bool>,
    returns_previous: bool,
    expiry: ExpiryOption<'a>,
}

impl<'a> SetOptions<'a> {
    /// Parses the options. As in Redis, an option may be repeated, but conflicting options are an
    /// error.
    fn parse(command: &str, arguments: &'a [Bytes]) -> Result<Self, CommandError> {
        let (mut options, mut arguments) = (Self::default(), arguments.iter());
        while let Some(option) = arguments.next() {
            let mut read_time_option =
                |unit| arguments.next().map(|time| ExpiryOption::At(unit, time)).ok_or(SYNTAX);
            let expiry = match (command, keyword(option).as_str()) {
                ("set", must_exist @ ("nx" | "xx"))
                    if options.must_exist != Some(must_exist == "nx") =>
                {
                    options.must_exist = Some(must_exist == "xx");
                    continue;
                }
                ("set", "get") => {
                    options.returns_previous = true;
                    continue;
                }
                ("set", "keepttl") => ExpiryOption::Keep,
                ("getex", "persist") => ExpiryOption::Persist,
                (_, "ex") => read_time_option(EX)?,
                (_, "px") => read_time_option(PX)?,
                (_, "exat") => read_time_option(EXAT)?,
                (_, "pxat") => read_time_option(PXAT)?,
                _ => return Err(SYNTAX),
            };
            match (options.expiry, expiry) {
                (ExpiryOption::At(previous, _), ExpiryOption::At(unit, _)) if previous == unit => {}
                (previous, _) if previous == ExpiryOption::Unspecified || previous == expiry => {}
                _ => return Err(SYNTAX),
            }
            options.expiry = expiry;
        }

        Ok(options)
    }
}

pub(super) fn set_needs(arguments: &[Bytes]) -> ReadRequirement {
    let has =
        |name: &[u8]| arguments.iter().skip(2).any(|option| option.eq_ignore_ascii_case(name));

    if has(b"get") {
        ReadRequirement::Bytes
    } else if has(b"nx") || has(b"xx") || has(b"keepttl") {
        ReadRequirement::Header
    } else {
        ReadRequirement::Nothing
    }
}

pub(super) fn set_puts(arguments: &[Bytes], now_ms: i64, put: &mut PutSink<'_>) -> Option<()> {
    let [name, value, options @ ..] = arguments else { return None };
    if options.is_empty() {
        return put(name, value, None);
    }

    match SetOptions::parse("set", options).ok()? {
        SetOptions {
            must_exist: None,
            returns_previous: false,
            expiry: ExpiryOption::At(unit, time),
        } => put(name, value, Some(future_ttl(unit, time, now_ms)?)),
        _ => None,
    }
}

pub(super) fn expiring_put(
    unit: TimeUnit,
    arguments: &[Bytes],
    now_ms: i64,
    put: &mut PutSink<'_>,
) -> Option<()> {
    let [name, time, value] = arguments else { return None };
    put(name, value, Some(future_ttl(unit, time, now_ms)?))
}

pub(super) fn mset_puts(arguments: &[Bytes], _: i64, put: &mut PutSink<'_>) -> Option<()> {
    pairs("mset", arguments).ok()?.iter().try_for_each(|[name, value]| put(name, value, None))
}

pub(super) fn setrange_steps(arguments: &[Bytes]) -> usize {
    let offset = arguments.get(1).and_then(|offset| u32::try_from(integer(offset)?).ok());
    offset.unwrap_or(0) as usize / STEP_BYTES
}

pub(super) fn pairs<'a>(
    command: &str,
    arguments: &'a [Bytes],
) -> Result<&'a [[Bytes; 2]], CommandError> {
    let (pairs, []) = arguments.as_chunks() else { return Err(CommandError::arity(command)) };
    Ok(pairs)
}

fn value(context: &mut CommandContext<'_>, key: &Key) -> Result<Option<Bytes>, CommandError> {
    Ok(read_text(context, key)?.map(|content| content.bytes))
}

/// Stores a value according to the options, and returns the reply of `SET`.
fn store(
    context: &mut CommandContext<'_>,
    command: &str,
    name: &[u8],
    bytes: &Bytes,
    options: &SetOptions<'_>,
) -> CommandResult {
    let expiration = match options.expiry {
        ExpiryOption::At(unit, time) => {
            Some(Expiration::parse_positive(command, unit, time, context.now_ms())?)
        }
        _ => None,
    };

    let key = context.key(name)?;
    let previous =
        options.returns_previous.then(|| value(context, &key).map(Reply::from)).transpose()?;
    if let Some(must_exist) = options.must_exist
        && context.view.contains(&key, Permission::Write)? != must_exist
    {
        return Ok(previous.unwrap_or(Reply::Null));
    }

    let ttl = match expiration {
        Some(expiration) => expiration.ttl(context)?,
        None if options.expiry == ExpiryOption::Keep => {
            context.view.ttl_before_write(&key)?.flatten()
        }
        None => None,
    };

    if expiration.is_some() && ttl.is_none() {
        context.view.delete(&key)?;
    } else {
        context.view.put(&key, TransactionValue { bytes: bytes.clone(), media_type: None, ttl })?;
    }
    Ok(previous.unwrap_or(Reply::OK))
}

pub(super) fn get(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], _) = split(arguments)?;
    Ok(value(context, &context.key(name)?)?.into())
}

pub(super) fn set(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, bytes], options) = split(arguments)?;
    store(context, "set", name, bytes, &SetOptions::parse("set", options)?)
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
    let options = SetOptions { must_exist: Some(false), ..SetOptions::default() };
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
    let (options, key) = (SetOptions::parse("getex", options)?, context.key(name)?);
    let Some(content) = read_text(context, &key)? else { return Ok(Reply::Null) };
    match options.expiry {
        ExpiryOption::At(unit, time) => {
            Expiration::parse_positive("getex", unit, time, context.now_ms())?
                .apply(context, &key)?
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
    Ok(Reply::count(value(context, &context.key(name)?)?.map_or(0, |bytes| bytes.len())))
}

pub(super) fn getrange(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, start, end], _) = split(arguments)?;
    let (start, end) = (parse_integer(start)?, parse_integer(end)?);
    let bytes = value(context, &context.key(name)?)?.unwrap_or_default();
    let resolve_index = |index: i64| {
        let distance = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
        if index < 0 { bytes.len().saturating_sub(distance) } else { distance }
    };
    let range = resolve_index(start)..resolve_index(end).saturating_add(1).min(bytes.len());
    let is_empty = range.is_empty() || (start < 0 && start > end);
    Ok(Reply::Bulk(if is_empty { Bytes::new() } else { bytes.slice(range) }))
}

pub(super) fn append(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, bytes], _) = split(arguments)?;
    let key = context.key(name)?;
    let previous = read_string(context, &key)?.unwrap_or_default();
    overwrite(context, &key, &previous, previous.bytes.len(), bytes)
}

pub(super) fn setrange(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, offset, bytes], _) = split(arguments)?;
    let offset = usize::try_from(parse_integer(offset)?)
        .map_err(|_| CommandError::text("ERR offset is out of range"))?;

    let key = context.key(name)?;
    let previous = read_string(context, &key)?.unwrap_or_default();

    if bytes.is_empty() {
        Ok(Reply::count(previous.bytes.len()))
    } else {
        overwrite(context, &key, &previous, offset, bytes)
    }
}

/// Writes `bytes` into a value at `offset`, padding the value with zeros if needed. Returns the new
/// length.
fn overwrite(
    context: &mut CommandContext<'_>,
    key: &Key,
    previous: &TransactionValue,
    offset: usize,
    bytes: &[u8],
) -> CommandResult {
    let length = previous.bytes.len().max(offset.saturating_add(bytes.len()));
    if length > context.node.service.limits().value_bytes_max {
        return Err(CommandError::string_too_large());
    }
    let mut new = Vec::with_capacity(length);
    new.extend_from_slice(&previous.bytes);
    new.resize(length, 0);
    if let Some(part) = new.get_mut(offset..offset + bytes.len()) {
        part.copy_from_slice(bytes);
    }
    // The edited value may no longer be valid JSON, and it must not be treated as a hash.
    let media_type = previous.media_type.clone().filter(|_| !is_json(previous));
    context.view.put(key, TransactionValue { bytes: new.into(), media_type, ttl: previous.ttl })?;
    Ok(Reply::count(length))
}
