//! Deletes more keys than fit in a transaction. This covers `FLUSHDB`, `FLUSHALL` and a `DEL` of
//! all keys returned by `KEYS`, which is how many frameworks clear their caches. Keys are deleted
//! in unconditional batches, so keys that expire concurrently do not cause conflicts.

use kvstore_service::{BatchItemOutcome, BatchOutcome, Caller, Permission, Session};
use kvstore_types::{
    Consistency, Item, Key, Mutation, Projection, WriteBatch, limits::BATCH_ITEMS_MAX,
};

use crate::{
    commands::flushed_databases,
    data::{databases::DatabaseNumber, listing::KeyListing},
    error::CommandError,
    handler::{
        command::{CommandCall, CommandResult},
        properties::CommandFlag,
    },
    node::state::RespSettings,
    protocol::reply::Reply,
};

/// Runs `FLUSHDB` or `FLUSHALL` outside a transaction.
pub(crate) async fn flush(
    session: &Session<'_>,
    caller: &Caller,
    selected: DatabaseNumber,
    settings: RespSettings,
    call: &CommandCall,
) -> CommandResult {
    let mut deleted = 0;
    for database in flushed_databases(
        call.spec.has(CommandFlag::AllDatabases),
        &call.arguments,
        selected,
        settings,
    )? {
        let mut listing = KeyListing::for_flush(caller, database)?;
        while let Some(query) = listing.query(BATCH_ITEMS_MAX, Projection::Header) {
            let page = session.read_range(&query, Consistency::Linearizable).await?;
            deleted += delete_batch(
                session,
                page.page
                    .entries
                    .into_iter()
                    .map(|entry| entry.key)
                    .filter(|key| listing.includes(key)),
            )
            .await?;
            listing.advance(page.page.next)?;
        }
    }
    tracing::info!(
        by = caller.name(),
        command = call.spec.name,
        deleted,
        "deleted a range of keys"
    );
    Ok(Reply::OK)
}

/// Runs `DEL` or `UNLINK` outside a transaction. Invalid keys and missing permissions are detected
/// before the first batch is written.
pub(crate) async fn delete_all(
    session: &Session<'_>,
    caller: &Caller,
    database: DatabaseNumber,
    call: &CommandCall,
) -> CommandResult {
    let keys =
        call.arguments.iter().map(|name| database.key(name)).collect::<Result<Vec<_>, _>>()?;
    keys.iter().try_for_each(|key| caller.check_key(Permission::Write, key))?;
    let mut deleted = 0;
    for keys in keys.chunks(BATCH_ITEMS_MAX) {
        deleted += delete_batch(session, keys.iter().cloned()).await?;
    }
    Ok(Reply::count(deleted))
}

/// Deletes one batch of keys and returns the number of keys that existed.
async fn delete_batch(
    session: &Session<'_>,
    keys: impl Iterator<Item = Key>,
) -> Result<usize, CommandError> {
    let items = keys.map(|key| Item { key, mutation: Mutation::Delete, condition: None }).collect();
    let Ok(batch) = WriteBatch::last_of_each(items) else { return Ok(0) };
    let BatchOutcome::Committed { items, .. } = session.batch(batch).await? else { return Ok(0) };
    Ok(items
        .iter()
        .filter(|item| matches!(item, BatchItemOutcome::Deleted { existed: true, .. }))
        .count())
}
