//! Implements `FLUSHDB` and `FLUSHALL` in one transaction. They delete only the keys that the caller
//! may write. `execution/removals/flush_task.rs` runs a flush outside a block or script.

use bytes::Bytes;
use kvstore_service::{Caller, DeletionAudit, KeyWriters};
use kvstore_structures::{DeletedPage, ViewError};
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

// These errors use the `Limit` variant so that they roll back the whole transaction, just like a
// permission error. A `Text` error would fail only this command.
const HAS_REST_KEYS: CommandError = CommandError::Limit(
    "FLUSHALL, and FLUSHDB in database 0, are refused because the REST API has written to that \
     database; select another database and use FLUSHDB there, or start the server with \
     --redis-protect-db0=false",
);
const MAY_HAVE_REST_KEYS: CommandError = CommandError::Limit(
    "FLUSHALL, and FLUSHDB in database 0, are refused because the keys there are from an earlier \
     version or an import with metadata, and may belong to the REST API; if they do not, run \
     'kvstore redis FLUSHDB' once, or start the server with --redis-protect-db0=false",
);
const ALWAYS_PROTECTED: CommandError = CommandError::Limit(
    "FLUSHALL, and FLUSHDB in database 0, are refused because --redis-protect-db0 is set; select \
     another database and use FLUSHDB there, or start the server with --redis-protect-db0=false",
);

/// The keys of a database that make a flush fail.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protection {
    None,
    /// The keys that the REST API may have written.
    RestKeys,
    AllKeys,
}

impl Protection {
    pub(crate) const fn of(
        database: DatabaseNumber,
        settings: RespSettings,
        client: &ClientSettings,
    ) -> Self {
        match (database.number(), settings.protects_db0) {
            (0, Some(true)) => Self::AllKeys,
            // Over HTTP, such a flush needs the permission `admin` instead.
            (0, None) if !client.is_over_http => Self::RestKeys,
            _ => Self::None,
        }
    }

    /// Returns the error for a flush that finds stored keys, if it must fail.
    pub(crate) const fn refusal(self, writers: KeyWriters) -> Option<CommandError> {
        match (self, writers) {
            (Self::None, _) | (Self::RestKeys, KeyWriters::OnlyRedis) => None,
            (Self::RestKeys, KeyWriters::IncludeRest) => Some(HAS_REST_KEYS),
            (Self::RestKeys, KeyWriters::Unknown) => Some(MAY_HAVE_REST_KEYS),
            (Self::AllKeys, _) => Some(ALWAYS_PROTECTED),
        }
    }
}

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
        let protection = Protection::of(database, context.node.settings, context.client);
        while let Some(query) = listing.query(PAGE_ENTRIES_MAX, Projection::Header) {
            context.check_deadline()?;
            check_memory(context)?;
            let DeletedPage { keys, has_stored_keys, next } =
                context.view.delete_listed(&query, |key| listing.includes(key))?;

            // A key that only this transaction has written is from a Redis client.
            if has_stored_keys
                && protection != Protection::None
                && let Some(refusal) = protection.refusal(KeyWriters::read(context.view)?)
            {
                return Err(refusal);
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
