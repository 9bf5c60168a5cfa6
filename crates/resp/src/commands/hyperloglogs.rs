//! `PFADD`, `PFCOUNT` and `PFMERGE`.

use bytes::Bytes;
use kvstore_service::Permission;
use kvstore_structures::TransactionValue;

use super::strings::values::read_string;
use crate::{
    data::hyperloglog::HyperLogLog,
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
    let (names @ [name], elements) = split(arguments)?;
    let mut counter = union(context, names)?;

    // Creating the key counts as a change, even without any elements.
    let exists = context.view.contains(&context.key(name)?, Permission::Write)?;
    let mut is_changed = !exists;
    for element in elements {
        is_changed |= counter.add(element);
    }

    if is_changed {
        save(context, name, &counter)?;
    }
    Ok(is_changed.into())
}

pub(super) fn pfcount(context: &mut CommandContext<'_>, names: &[Bytes]) -> CommandResult {
    Ok(union(context, names)?.count().into())
}

pub(super) fn pfmerge(context: &mut CommandContext<'_>, names: &[Bytes]) -> CommandResult {
    let ([destination], _) = split(names)?;
    let counter = union(context, names)?;
    save(context, destination, &counter).map(|()| Reply::OK)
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
    counter: &HyperLogLog,
) -> Result<(), CommandError> {
    let key = context.key(name)?;
    let previous = read_string(context, &key)?.unwrap_or_default();
    Ok(context.view.put(&key, TransactionValue { bytes: counter.encode().into(), ..previous })?)
}
