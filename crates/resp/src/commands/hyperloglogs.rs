//! `PFADD`, `PFCOUNT` and `PFMERGE`.

use bytes::Bytes;
use kvstore_service::Permission;
use kvstore_structures::TransactionValue;

use super::strings::values::read_string;
use crate::{
    data::hyperloglog::{DenseCounter, HyperLogLog},
    error::CommandError,
    handler::{
        arguments::split,
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

/// Estimates the work of a command. Each counter is expanded to 16 KiB, however small it is stored.
pub(super) const fn steps(arguments: &[Bytes]) -> usize {
    const STEPS_PER_COUNTER: usize = 4;
    arguments.len() * STEPS_PER_COUNTER
}

pub(super) fn pfadd(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], elements) = split(arguments)?;
    let key = context.key(name)?;
    let stored = read_string(context, &key)?;
    context.view.caller().check_key(Permission::Write, &key)?;

    let changed = with_elements(stored.as_ref().map(|value| &*value.bytes), elements)?;
    let Some(counter) = changed else { return Ok(false.into()) };
    save(context, name, counter)?;
    Ok(true.into())
}

/// Returns a stored counter with more elements, or `None` if they do not change it.
fn with_elements(
    stored: Option<&[u8]>,
    elements: &[Bytes],
) -> Result<Option<Vec<u8>>, CommandError> {
    if let Some(mut counter) = stored.and_then(DenseCounter::of) {
        for element in elements {
            counter.add(element);
        }
        return Ok(counter.encode_if_changed());
    }

    let mut counter = HyperLogLog::new();
    if let Some(stored) = stored {
        counter.merge(stored)?;
    }

    // Creating the key counts as a change, even without any elements.
    let mut is_changed = stored.is_none();
    for element in elements {
        is_changed |= counter.add(element);
    }
    Ok(is_changed.then(|| counter.encode()))
}

pub(super) fn pfcount(context: &mut CommandContext<'_>, names: &[Bytes]) -> CommandResult {
    Ok(union(context, names)?.count().into())
}

pub(super) fn pfmerge(context: &mut CommandContext<'_>, names: &[Bytes]) -> CommandResult {
    let ([destination], _) = split(names)?;
    let counter = union(context, names)?;
    save(context, destination, counter.encode()).map(|()| Reply::OK)
}

fn union(context: &mut CommandContext<'_>, names: &[Bytes]) -> Result<HyperLogLog, CommandError> {
    let mut counter = HyperLogLog::new();
    for name in names {
        if let Some(value) = read_string(context, &context.key(name)?)? {
            counter.merge(&value.bytes)?;
        }
    }
    Ok(counter)
}

fn save(
    context: &mut CommandContext<'_>,
    name: &[u8],
    counter: Vec<u8>,
) -> Result<(), CommandError> {
    let key = context.key(name)?;
    let previous = read_string(context, &key)?.unwrap_or_default();
    Ok(context.view.put(&key, TransactionValue { bytes: counter.into(), ..previous })?)
}
