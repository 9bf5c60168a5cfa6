//! Implements `OBJECT`, which describes how Redis keeps a value in memory. kvstore stores values
//! differently and does not record reads, so only the key's existence and type affect a reply.

use bytes::Bytes;
use kvstore_service::Permission;

use crate::{
    commands::value_types::read_type,
    error::CommandError,
    handler::{
        arguments::{keyword, split},
        command::{CommandContext, CommandResult},
        subcommands::Subcommands,
    },
    protocol::reply::Reply,
};

pub(crate) const OBJECT: Subcommands = Subcommands {
    command: "object",
    arities: &[("encoding", 3), ("freq", 3), ("idletime", 3), ("refcount", 3)],
};

/// Redis replies this with each of the policies that kvstore reports.
const NO_FREQUENCY: CommandError = CommandError::text(
    "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that \
     when switching between policies at runtime LRU and LFU data will take some time to adjust.",
);

pub(crate) fn object(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([subcommand], arguments) = split(arguments)?;

    match (keyword(subcommand).as_str(), arguments) {
        ("encoding", [name]) => {
            let kind = read_type(context, &context.key(name)?)?;
            Ok(kind.map_or(Reply::Null, |kind| Reply::bulk(encoding(kind))))
        }
        ("freq", [name]) => if_exists(context, name, Err(NO_FREQUENCY)),
        // The time since the last write could make a program delete keys that are still being read.
        ("idletime", [name]) => if_exists(context, name, Ok(Reply::Null)),
        ("refcount", [name]) => if_exists(context, name, Ok(Reply::Integer(1))),
        _ => OBJECT.other(subcommand, arguments.len()),
    }
}

/// Returns `result`, or null if the key is missing.
fn if_exists(
    context: &mut CommandContext<'_>,
    name: &[u8],
    result: CommandResult,
) -> CommandResult {
    let exists = context.view.contains(&context.key(name)?, Permission::Read)?;
    if exists { result } else { Ok(Reply::Null) }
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
