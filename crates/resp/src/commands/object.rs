//! Implements `OBJECT`, which describes how Redis keeps a value in memory. kvstore stores values
//! differently and does not record reads, so only the key's existence and type affect a reply.

use bytes::Bytes;
use kvstore_types::Projection;

use super::values::type_name;
use crate::{
    error::CommandError,
    handler::{
        arguments::{keyword, split},
        command::{CommandContext, CommandResult},
        subcommands::Subcommands,
    },
    protocol::reply::Reply,
};

pub(super) const OBJECT: Subcommands = Subcommands {
    command: "object",
    arities: &[("encoding", 3), ("freq", 3), ("idletime", 3), ("refcount", 3)],
};

/// Redis replies this with the policy `noeviction`, which kvstore reports.
const NO_FREQUENCY: CommandError = CommandError::text(
    "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that \
     when switching between policies at runtime LRU and LFU data will take some time to adjust.",
);

pub(super) fn object(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([subcommand], arguments) = split(arguments)?;

    match (keyword(subcommand).as_str(), arguments) {
        ("encoding", [name]) => describe(context, name, |kind| Ok(Reply::bulk(encoding(kind)))),
        ("freq", [name]) => describe(context, name, |_| Err(NO_FREQUENCY)),
        // The time since the last write could make a program delete keys that are still being read.
        ("idletime", [name]) => describe(context, name, |_| Ok(Reply::Integer(0))),
        ("refcount", [name]) => describe(context, name, |_| Ok(Reply::Integer(1))),
        _ => OBJECT.other(subcommand, arguments.len()),
    }
}

/// Returns the reply for the key's type, or null if the key is missing.
fn describe(
    context: &mut CommandContext<'_>,
    name: &[u8],
    reply_for_type: fn(&str) -> CommandResult,
) -> CommandResult {
    match context.view.get(&context.key(name)?, Projection::Full)? {
        Some(value) => reply_for_type(type_name(&value)),
        None => Ok(Reply::Null),
    }
}

/// Returns the encoding that Redis uses for large values of a type.
fn encoding(type_name: &str) -> &'static str {
    match type_name {
        "string" => "raw",
        "list" => "quicklist",
        "zset" => "skiplist",
        "stream" => "stream",
        _ => "hashtable",
    }
}
