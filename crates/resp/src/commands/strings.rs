//! Strings: GET, SET and their family. Reading a hash gives its JSON text; editing one is refused.

use bytes::Bytes;
use kvstore_service::{Content, Right};
use kvstore_types::{Item, Key, Mutation, Projection};

use super::{
    expiry::{Deadline, EX, EXAT, PX, PXAT, Unit},
    values::string,
};
use crate::{
    command::{Answer, Context, split, whole_number, word},
    databases::Database,
    error::{Failure, SYNTAX},
    hash::is_json,
    reply::Reply,
};

/// What the options of SET and GETEX say of the expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Timing<'a> {
    #[default]
    Unsaid,
    Keep,
    Persist,
    At(Unit, &'a [u8]),
}

#[derive(Debug, Default)]
struct Options<'a> {
    /// XX or NX: whether the key must be there.
    presence: Option<bool>,
    answers_value: bool,
    timing: Timing<'a>,
}

impl<'a> Options<'a> {
    /// As in Redis, an option may be repeated, and two that contradict each other are an error.
    fn parse(command: &str, arguments: &'a [Bytes]) -> Result<Self, Failure> {
        let (mut options, mut arguments) = (Self::default(), arguments.iter());
        while let Some(option) = arguments.next() {
            let mut at = |unit| arguments.next().map(|time| Timing::At(unit, time)).ok_or(SYNTAX);
            let timing = match (command, word(option).as_str()) {
                ("set", presence @ ("nx" | "xx")) if options.presence != Some(presence == "nx") => {
                    options.presence = Some(presence == "xx");
                    continue;
                }
                ("set", "get") => {
                    options.answers_value = true;
                    continue;
                }
                ("set", "keepttl") => Timing::Keep,
                ("getex", "persist") => Timing::Persist,
                (_, "ex") => at(EX)?,
                (_, "px") => at(PX)?,
                (_, "exat") => at(EXAT)?,
                (_, "pxat") => at(PXAT)?,
                _ => return Err(SYNTAX),
            };
            options.timing = match (options.timing, timing) {
                (Timing::At(before, _), Timing::At(unit, _)) if before == unit => timing,
                (before, _) if before == Timing::Unsaid || before == timing => timing,
                _ => return Err(SYNTAX),
            };
        }
        Ok(options)
    }
}

/// Appends the puts of a command that is valid, depends on nothing stored and answers OK. `None` for every other one.
pub(crate) fn plain_puts(
    command: &str,
    arguments: &[Bytes],
    database: Database,
    now_ms: i64,
    puts: &mut Vec<Item>,
) -> Option<()> {
    let ttl =
        |unit, time: &[u8]| Deadline::positive(command, unit, time, now_ms).ok()?.ttl.map(Some);
    let mut put = |name: &Bytes, value: &Bytes, ttl| {
        let mutation = Mutation::Put { value: value.clone().into(), ttl };
        puts.push(Item { key: database.key(name).ok()?, mutation, condition: None });
        Some(())
    };
    match (command, arguments) {
        ("set", [name, value]) => put(name, value, None),
        ("set", [name, value, options @ ..]) => match Options::parse(command, options).ok()? {
            Options { presence: None, answers_value: false, timing: Timing::At(unit, time) } => {
                put(name, value, ttl(unit, time)?)
            }
            _ => None,
        },
        ("setex", [name, time, value]) => put(name, value, ttl(EX, time)?),
        ("psetex", [name, time, value]) => put(name, value, ttl(PX, time)?),
        ("mset", _) => pairs(command, arguments)
            .ok()?
            .iter()
            .try_for_each(|[name, value]| put(name, value, None)),
        _ => None,
    }
}

pub(super) fn pairs<'a>(
    command: &str,
    arguments: &'a [Bytes],
) -> Result<&'a [[Bytes; 2]], Failure> {
    if let (pairs, []) = arguments.as_chunks() { Ok(pairs) } else { Err(Failure::arity(command)) }
}

fn value(context: &mut Context<'_>, key: &Key) -> Result<Option<Bytes>, Failure> {
    Ok(context.view.get(key, Projection::Full)?.map(|content| content.bytes))
}

/// Stores a value as the options say. Gives the reply of SET.
fn store(
    context: &mut Context<'_>,
    command: &str,
    name: &[u8],
    bytes: &Bytes,
    options: &Options<'_>,
) -> Answer {
    let deadline = match options.timing {
        Timing::At(unit, time) => Some(Deadline::positive(command, unit, time, context.now_ms())?),
        _ => None,
    };
    let key = context.key(name)?;
    let before =
        options.answers_value.then(|| value(context, &key).map(Reply::from)).transpose()?;
    if let Some(is_wanted) = options.presence
        && context.view.contains(&key, Right::Write)? != is_wanted
    {
        return Ok(before.unwrap_or(Reply::Null));
    }
    let ttl = match deadline {
        Some(deadline) => deadline.ttl,
        None if options.timing == Timing::Keep => context.view.ttl_before_write(&key)?.flatten(),
        None => None,
    };
    if deadline.is_some() && ttl.is_none() {
        context.view.delete(&key)?;
    } else {
        context.view.put(&key, Content { bytes: bytes.clone(), media_type: None, ttl })?;
    }
    Ok(before.unwrap_or(Reply::OK))
}

pub(super) fn get(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name], _) = split(arguments)?;
    Ok(value(context, &context.key(name)?)?.into())
}

pub(super) fn set(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name, bytes], options) = split(arguments)?;
    store(context, "set", name, bytes, &Options::parse("set", options)?)
}

pub(super) fn setex(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name, time, bytes], _) = split(arguments)?;
    store(
        context,
        "setex",
        name,
        bytes,
        &Options { timing: Timing::At(EX, time), ..Options::default() },
    )
}

pub(super) fn psetex(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name, time, bytes], _) = split(arguments)?;
    store(
        context,
        "psetex",
        name,
        bytes,
        &Options { timing: Timing::At(PX, time), ..Options::default() },
    )
}

pub(super) fn setnx(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name, bytes], _) = split(arguments)?;
    Ok((store(
        context,
        "setnx",
        name,
        bytes,
        &Options { presence: Some(false), ..Options::default() },
    )? == Reply::OK)
        .into())
}

pub(super) fn getset(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name, bytes], _) = split(arguments)?;
    store(context, "getset", name, bytes, &Options { answers_value: true, ..Options::default() })
}

pub(super) fn getdel(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name], _) = split(arguments)?;
    let key = context.key(name)?;
    let Some(bytes) = value(context, &key)? else { return Ok(Reply::Null) };
    context.view.delete(&key)?;
    Ok(Reply::Bulk(bytes))
}

pub(super) fn getex(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name], options) = split(arguments)?;
    let (options, key) = (Options::parse("getex", options)?, context.key(name)?);
    let Some(content) = context.view.get(&key, Projection::Full)? else { return Ok(Reply::Null) };
    match options.timing {
        Timing::At(unit, time) => {
            Deadline::positive("getex", unit, time, context.now_ms())?.apply(context, &key)?
        }
        Timing::Persist if content.ttl.is_some() => context.view.set_ttl(&key, None)?,
        _ => {}
    }
    Ok(Reply::Bulk(content.bytes))
}

pub(super) fn mget(context: &mut Context<'_>, names: &[Bytes]) -> Answer {
    context.charge(names.len() * size_of::<Reply>())?;
    names
        .iter()
        .map(|name| Ok(value(context, &context.key(name)?)?.into()))
        .collect::<Result<_, _>>()
        .map(Reply::Array)
}

pub(super) fn mset(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    for [name, bytes] in pairs("mset", arguments)? {
        store(context, "mset", name, bytes, &Options::default())?;
    }
    Ok(Reply::OK)
}

pub(super) fn msetnx(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    for [name, _] in pairs("msetnx", arguments)? {
        if context.view.contains(&context.key(name)?, Right::Write)? {
            return Ok(false.into());
        }
    }
    mset(context, arguments).map(|_| true.into())
}

pub(super) fn strlen(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name], _) = split(arguments)?;
    Ok(Reply::count(value(context, &context.key(name)?)?.map_or(0, |bytes| bytes.len())))
}

pub(super) fn getrange(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name, start, end], _) = split(arguments)?;
    let (start, end) = (whole_number(start)?, whole_number(end)?);
    let bytes = value(context, &context.key(name)?)?.unwrap_or_default();
    let place = |index: i64| {
        let distance = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
        if index < 0 { bytes.len().saturating_sub(distance) } else { distance }
    };
    let range = place(start)..place(end).saturating_add(1).min(bytes.len());
    Ok(Reply::Bulk(if range.is_empty() || (start < 0 && start > end) {
        Bytes::new()
    } else {
        bytes.slice(range)
    }))
}

pub(super) fn append(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name, bytes], _) = split(arguments)?;
    let key = context.key(name)?;
    let before = string(context, &key)?.unwrap_or_default();
    overwrite(context, &key, &before, before.bytes.len(), bytes)
}

pub(super) fn setrange(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name, offset, bytes], _) = split(arguments)?;
    let offset = usize::try_from(whole_number(offset)?)
        .map_err(|_| Failure::text("ERR offset is out of range"))?;
    let key = context.key(name)?;
    let before = string(context, &key)?.unwrap_or_default();
    if bytes.is_empty() {
        Ok(Reply::count(before.bytes.len()))
    } else {
        overwrite(context, &key, &before, offset, bytes)
    }
}

/// Writes bytes into a value, which grows by zeros as far as needed. Gives the new length.
fn overwrite(
    context: &mut Context<'_>,
    key: &Key,
    before: &Content,
    offset: usize,
    bytes: &[u8],
) -> Answer {
    let length = before.bytes.len().max(offset.saturating_add(bytes.len()));
    if length > context.node.service.limits().value_bytes_max {
        return Err(Failure::text("ERR string exceeds maximum allowed size (proto-max-bulk-len)"));
    }
    let mut new = Vec::with_capacity(length);
    new.extend_from_slice(&before.bytes);
    new.resize(length, 0);
    if let Some(part) = new.get_mut(offset..offset + bytes.len()) {
        part.copy_from_slice(bytes);
    }
    // Edited bytes are no JSON document any more, and must not turn into a hash.
    let media_type = before.media_type.clone().filter(|_| !is_json(before));
    context.view.put(key, Content { bytes: new.into(), media_type, ttl: before.ttl })?;
    Ok(Reply::count(length))
}
