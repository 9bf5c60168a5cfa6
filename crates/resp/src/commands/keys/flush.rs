//! Implements `FLUSHDB` and `FLUSHALL` inside a transaction or a script. They delete only the keys
//! that the caller may write.

use bytes::Bytes;
use kvstore_service::DeletionAudit;

use super::pages::next_page;
use crate::{
    data::{databases::DatabaseNumber, listing::KeyListing},
    error::{CommandError, SYNTAX},
    handler::{
        arguments::keyword,
        command::{CommandContext, CommandResult},
    },
    node::state::RespSettings,
    protocol::reply::Reply,
};

/// This error uses the `Limit` variant so that it rolls back the whole transaction, just like a
/// permission error. A `Text` error would fail only this command.
const DB0_PROTECTED: CommandError = CommandError::Limit(
    "FLUSHALL, and FLUSHDB in database 0, are disabled by --redis-protect-db0 because they would \
     delete the keys of the REST API; select another database and use FLUSHDB there",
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

fn flush(
    context: &mut CommandContext<'_>,
    scope: FlushScope,
    arguments: &[Bytes],
) -> CommandResult {
    let is_all = scope == FlushScope::AllDatabases;
    let selected = context.client.database;
    let databases = flushed_databases(is_all, arguments, selected, context.node.settings)?;

    let mut audit = None;
    for database in databases {
        let mut listing = KeyListing::for_flush(context.view.caller(), database)?;
        while let Some(keys) = next_page(context, &mut listing)? {
            for key in keys {
                context.view.delete(&key)?;
                audit.get_or_insert_with(|| start_audit(context, scope)).add_key(key);
            }
        }
    }

    if let Some(audit) = audit {
        context.state.effects.record_flush();
        context.view.audit_on_commit(audit);
    }
    Ok(Reply::OK)
}

/// Returns the databases that `FLUSHDB` or `FLUSHALL` empties. Fails if one of them is protected.
pub(crate) fn flushed_databases(
    is_all: bool,
    arguments: &[Bytes],
    selected: DatabaseNumber,
    settings: RespSettings,
) -> Result<Vec<DatabaseNumber>, CommandError> {
    if !is_flush_mode(arguments) {
        return Err(SYNTAX);
    }
    if settings.protects_db0 && (is_all || selected.number() == 0) {
        return Err(DB0_PROTECTED);
    }

    Ok(DatabaseNumber::all().filter(|database| is_all || *database == selected).collect())
}

/// Returns whether the arguments of a flush command are empty, `SYNC` or `ASYNC`.
pub(crate) fn is_flush_mode(arguments: &[Bytes]) -> bool {
    match arguments {
        [] => true,
        [mode] => matches!(keyword(mode).as_str(), "sync" | "async"),
        _ => false,
    }
}

fn start_audit(context: &CommandContext<'_>, scope: FlushScope) -> DeletionAudit {
    let (command, database) = match scope {
        FlushScope::SelectedDatabase => ("flushdb", Some(context.client.database.number())),
        FlushScope::AllDatabases => ("flushall", None),
    };
    DeletionAudit::new(context.view.caller(), context.client.peer, command, None)
        .in_database(database)
}
