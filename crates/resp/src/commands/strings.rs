//! `GET`, `SET` and related string commands. Reading a hash returns its JSON text, but editing a
//! hash as a string is rejected.

use bytes::Bytes;
use kvstore_service::{Permission, ReadRequirement, TransactionValue};
use kvstore_types::Key;

use super::{
    expiry::{EX, EXAT, Expiration, PX, PXAT, TimeUnit, future_ttl},
    values::{edited_string, padded_copy, position_of_index, read_string, read_text},
};
use crate::{
    error::{CommandError, SYNTAX},
    handler::{
        arguments::{keyword, parse_integer, split},
        call::STEP_BYTES,
        command::{CommandContext, CommandResult},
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

impl<'a> ExpiryOption<'a> {
    fn at(unit: TimeUnit, time: Option<&'a Bytes>) -> Result<Self, CommandError> {
        Ok(Self::At(unit, time.ok_or(SYNTAX)?))
    }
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
        let mut options = Self::default();
        let mut arguments = arguments.iter();

        while let Some(option) = arguments.next() {
            match (command, keyword(option).as_str()) {
                ("set", "nx") if options.must_exist != Some(true) => {
                    options.must_exist = Some(false)
                }
                ("set", "xx") if options.must_exist != Some(false) => {
                    options.must_exist = Some(true)
                }
                ("set", "get") => options.returns_previous = true,
                ("set", "keepttl") => options.set_expiry(ExpiryOption::Keep)?,
                ("getex", "persist") => options.set_expiry(ExpiryOption::Persist)?,
                (_, "ex") => options.set_expiry(ExpiryOption::at(EX, arguments.next())?)?,
                (_, "px") => options.set_expiry(ExpiryOption::at(PX, arguments.next())?)?,
                (_, "exat") => options.set_expiry(ExpiryOption::at(EXAT, arguments.next())?)?,
                (_, "pxat") => options.set_expiry(ExpiryOption::at(PXAT, arguments.next())?)?,
                _ => return Err(SYNTAX),
            }
        }

        Ok(options)
    }

    /// Fails if a different expiration option has already been given.
    fn set_expiry(&mut self, expiry: ExpiryOption<'a>) -> Result<(), CommandError> {
        let is_compatible = match (self.expiry, expiry) {
            (ExpiryOption::Unspecified, _) => true,
            (ExpiryOption::At(previous_unit, _), ExpiryOption::At(unit, _)) => {
                previous_unit == unit
            }
            (previous, _) => previous == expiry,
        };
        if !is_compatible {
            return Err(SYNTAX);
        }

        self.expiry = expiry;
        Ok(())
    }
}

/// Returns how much of the previous value a `SET` with these arguments has to read.
pub(super) fn set_needs(arguments: &[Bytes]) -> ReadRequirement {
    let options = if let [_key, _value, options @ ..] = arguments { options } else { &[] };
    let has = |name: &[u8]| options.iter().any(|option| option.eq_ignore_ascii_case(name));

    if has(b"get") {
        ReadRequirement::Bytes
    } else if has(b"nx") || has(b"xx") || has(b"keepttl") {
        ReadRequirement::Header
    } else {
        ReadRequirement::Nothing
    }
}

/// Passes a `SET` to `put` as a plain write. Returns `None` if the command is invalid, depends on
/// the previous value or deletes the key.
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

/// Like [`set_puts`], for `SETEX` and `PSETEX`.
pub(super) fn expiring_put(
    unit: TimeUnit,
    arguments: &[Bytes],
    now_ms: i64,
    put: &mut PutSink<'_>,
) -> Option<()> {
    let [name, time, value] = arguments else { return None };
    put(name, value, Some(future_ttl(unit, time, now_ms)?))
}

/// Like [`set_puts`], for `MSET`.
pub(super) fn mset_puts(arguments: &[Bytes], _: i64, put: &mut PutSink<'_>) -> Option<()> {
    pairs("mset", arguments).ok()?.iter().try_for_each(|[name, value]| put(name, value, None))
}

/// Estimates the work of padding a string up to the offset of `SETRANGE`.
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
        if options.returns_previous { Some(Reply::from(value(context, &key)?)) } else { None };
    if let Some(must_exist) = options.must_exist
        && context.view.contains(&key, Permission::Write)? != must_exist
    {
        return Ok(previous.unwrap_or(Reply::Null));
    }

    let ttl = match expiration {
        Some(expiration) => expiration.ttl(context)?,
        None if options.expiry == ExpiryOption::Keep => {
            context.view.expiry_before_write(&key)?.ttl()
        }
        None => None,
    };

    let has_already_expired = expiration.is_some() && ttl.is_none();
    if has_already_expired {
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
    let options = SetOptions::parse("getex", options)?;
    let key = context.key(name)?;

    let Some(content) = read_text(context, &key)? else { return Ok(Reply::Null) };
    match options.expiry {
        ExpiryOption::At(unit, time) => {
            let expiration = Expiration::parse_positive("getex", unit, time, context.now_ms())?;
            expiration.apply(context, &key)?;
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
    let start = parse_integer(start)?;
    let end = parse_integer(end)?;

    let bytes = value(context, &context.key(name)?)?.unwrap_or_default();
    let first = position_of_index(start, bytes.len());
    let last = position_of_index(end, bytes.len());
    let range = first..last.saturating_add(1).min(bytes.len());

    // Two negative indexes in reverse order select nothing, even if both are clamped to position 0.
    let is_reversed = start < 0 && start > end;
    let is_empty = range.is_empty() || is_reversed;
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

    // The padding makes the range valid.
    let mut new = padded_copy(&previous.bytes, length);
    if let Some(part) = new.get_mut(offset..offset + bytes.len()) {
        part.copy_from_slice(bytes);
    }

    context.view.put(key, edited_string(previous, new))?;
    Ok(Reply::count(length))
}
