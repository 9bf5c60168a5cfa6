//! Implements `FLUSHDB` and `FLUSHALL` in one transaction. They delete only the keys that the caller
//! may write. `execution/removals/flush_task.rs` runs a flush outside a block or script.

use bytes::Bytes;
use kvstore_service::{Caller, DeletionAudit};
use kvstore_structures::ViewError;
use kvstore_types::{KeyRange, Projection, limits::PAGE_ENTRIES_MAX};

use crate::{
    data::{databases::DatabaseNumber, listing::KeyListing},
    error::{CommandError, SYNTAX},
    handler::{
        arguments::keyword,
        command::{CommandContext, CommandResult},
    },
    node::{client::ClientSettings, state::RespSettings},
    protocol::reply::Reply,
};

/// This error uses the `Limit` variant so that it rolls back the whole transaction, just like a
/// permission error. A `Text` error would fail only this command.
pub(crate) const DB0_PROTECTED: CommandError = CommandError::Limit(
    "FLUSHALL, and FLUSHDB in database 0, are refused because that database has the keys of the \
     REST API; select another database and use FLUSHDB there, or start the server with \
     --redis-protect-db0=false",
);

#[derive(Clone, Copy, PartialEq, Eq)]
enum FlushScope {
    SelectedDatabase,
    AllDatabases,
}

pub(crate) fn flushdb(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    flush(context, FlushScope::SelectedDatabase, arguments)
}

pub(crate) fn flushall(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    flush(context, FlushScope::AllDatabases, arguments)
}

/// Outside a block or a script, the reply is the number of keys, which the flush's task needs.
fn flush(
    context: &mut CommandContext<'_>,
    scope: FlushScope,
    arguments: &[Bytes],
) -> CommandResult {
    let is_all = scope == FlushScope::AllDatabases;
    let databases = flushed_databases(is_all, arguments, context.client.database)?;
    context.view.isolate_listings()?;

    let mut audit = flush_audit(is_all, context.view.caller(), context.client);
    let mut deleted = 0;
    for database in databases {
        let mut listing = KeyListing::for_flush(context.view.caller(), database)?;
        let is_protected = is_protected(database, context.node.settings, context.client);
        while let Some(query) = listing.query(PAGE_ENTRIES_MAX, Projection::Header) {
            context.check_deadline()?;
            check_memory(context)?;
            let (keys, next) = context.view.delete_listed(&query, |key| listing.includes(key))?;
            if is_protected && !keys.is_empty() {
                return Err(DB0_PROTECTED);
            }

            deleted += keys.len();
            keys.into_iter().for_each(|key| audit.add_key(key));
            listing.advance(next)?;
        }
    }

    if deleted > 0 {
        context.state.effects.record_flush();
        context.view.audit_on_commit(audit);
    }
    Ok(if context.state.operation.is_compound() { Reply::OK } else { Reply::count(deleted) })
}

/// A flush that can take several steps instead must leave memory for other clients.
fn check_memory(context: &CommandContext<'_>) -> Result<(), CommandError> {
    let uses_much = context.view.memory_bytes() as u64 > context.node.service.budget().limit() / 2;
    if uses_much && !context.state.operation.is_compound() {
        return Err(ViewError::TooManyKeys.into());
    }
    Ok(())
}

/// Returns the databases that `FLUSHDB` or `FLUSHALL` empties.
pub(crate) fn flushed_databases(
    is_all: bool,
    arguments: &[Bytes],
    selected: DatabaseNumber,
) -> Result<Vec<DatabaseNumber>, CommandError> {
    if !is_flush_mode(arguments) {
        return Err(SYNTAX);
    }
    Ok(DatabaseNumber::all().filter(|database| is_all || *database == selected).collect())
}

/// Returns whether a flush must fail if it finds a key in a database.
pub(crate) fn is_protected(
    database: DatabaseNumber,
    settings: RespSettings,
    client: &ClientSettings,
) -> bool {
    database.number() == 0 && settings.protects_db0.unwrap_or(!client.is_over_http)
}

/// Returns whether the arguments of a flush command are empty, `SYNC` or `ASYNC`.
pub(crate) fn is_flush_mode(arguments: &[Bytes]) -> bool {
    match arguments {
        [] => true,
        [mode] => matches!(keyword(mode).as_str(), "sync" | "async"),
        _ => false,
    }
}

pub(crate) fn flush_audit(is_all: bool, caller: &Caller, client: &ClientSettings) -> DeletionAudit {
    let (command, database) =
        if is_all { ("flushall", None) } else { ("flushdb", Some(client.database)) };
    let range = KeyRange::prefix(database.map_or("", DatabaseNumber::prefix));
    DeletionAudit::new(caller, client.peer, command, Some(&range))
        .in_database(database.map(DatabaseNumber::number))
}
