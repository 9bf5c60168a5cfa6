//! The commands that concern the server. This file has the small ones: `PING`, `ECHO`, `TIME`,
//! `WAIT`, `WAITAOF` and `ROLE`.

pub(super) mod command_info;
pub(super) mod config;
pub(super) mod info;
pub(super) mod memory_usage;
pub(super) mod slow_log;

use bytes::Bytes;
use kvstore_service::Permission;

use super::options::{counts::parse_count, timeouts::parse_millis};
use crate::{
    data::databases::DatabaseNumber,
    error::{CommandError, SYNTAX},
    handler::{
        arguments::{parse_integer, split},
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

/// Returns the `maxmemory-policy` that describes the client's database best. Libraries check it before
/// they store keys that depend on each other, or that must not be lost.
fn eviction_policy(context: &CommandContext<'_>) -> &'static str {
    let mut prefixes = context.node.service.cache_prefixes().iter();
    let has_cache =
        prefixes.any(|prefix| DatabaseNumber::containing(prefix) == context.client.database);
    if has_cache { "allkeys-lru" } else { "noeviction" }
}

pub(super) fn ping(_: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    match arguments {
        [] => Ok(Reply::status("PONG")),
        [message] => Ok(Reply::Bulk(message.clone())),
        _ => Err(CommandError::arity("ping")),
    }
}

pub(super) fn echo(_: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    Ok(arguments.first().cloned().into())
}

pub(super) fn time(context: &mut CommandContext<'_>, _: &[Bytes]) -> CommandResult {
    let CommandContext { node, view, state, .. } = context;
    if kvstore_service::deliberate_bug::is_enabled("shares-time") {
        state.operation.time_micros(|| view.now().as_micros());
    }

    // All calls within one script or `MULTI` block return the same time. `node.time.next` makes the
    // times of separate calls on this node increase, even if the clock is slightly behind.
    let micros = state
        .operation
        .time_micros(|| node.time.next(|| node.service.store_clock().max(view.now()).as_micros()));
    let parts = [micros / 1_000_000, micros % 1_000_000];
    Ok(Reply::Array(parts.map(|part| Reply::bulk(part.to_string())).into()))
}

/// Every write has reached its replicas before its reply, so there is nothing to wait for.
pub(super) fn wait(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([replicas, timeout], _) = split(arguments)?;
    parse_integer(replicas)?;
    parse_millis(timeout)?;
    Ok(Reply::count(context.node.service.replicas_per_write()))
}

/// Like [`wait`], but the reply starts with 1, because every write is also on the local disk.
pub(super) fn waitaof(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let [local, rest @ ..] = arguments else { return Err(SYNTAX) };
    if !matches!(parse_integer(local)?, 0 | 1) {
        return Err(CommandError::text("ERR value is out of range, value must between 0 and 1"));
    }

    // The arguments are `numlocal numreplicas timeout`, so `rest` has the arguments of `WAIT`.
    parse_count(rest.first().ok_or(SYNTAX)?)?;
    Ok(Reply::Array(vec![Reply::Integer(1), wait(context, rest)?]))
}

/// Every node accepts writes, so it reports itself as a master without replicas, as `INFO` does.
pub(super) fn role(_: &mut CommandContext<'_>, _: &[Bytes]) -> CommandResult {
    Ok(Reply::Array(vec![Reply::bulk("master"), Reply::Integer(0), Reply::Array(Vec::new())]))
}

/// Checks the permission for a command that affects all clients, which a token that is limited to
/// some keys must not run.
pub(super) fn check_server_permission(
    context: &CommandContext<'_>,
    command: &str,
) -> Result<(), CommandError> {
    let caller = context.view.caller();
    // The empty prefix covers all keys.
    let writes_all_keys =
        caller.prefixes(Permission::Write).is_ok_and(|prefixes| prefixes.contains(&""));
    if caller.has(Permission::Admin) || writes_all_keys {
        return Ok(());
    }

    Err(format!(
        "NOPERM {command} requires a token with the admin permission, or with the write \
         permission for all keys",
    )
    .into())
}
