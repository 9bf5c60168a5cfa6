//! Deletes more keys than fit in a transaction. This covers `FLUSHDB`, `FLUSHALL` and a `DEL` of
//! all keys returned by `KEYS`, which is how many frameworks clear their caches. Keys are deleted
//! in unconditional batches, so keys that expire concurrently do not cause conflicts.

use kvstore_service::{Caller, DeletionAudit, Permission, Session};
use kvstore_types::{KeyRange, Projection, limits::BATCH_ITEMS_MAX};

use crate::{
    commands::flushed_databases,
    data::listing::KeyListing,
    handler::{call::CommandCall, command::CommandResult, properties::CommandFlag},
    node::{client::ClientSettings, state::RespSettings},
    protocol::reply::Reply,
};

/// Runs `FLUSHDB` or `FLUSHALL` outside a transaction.
pub(crate) async fn flush(
    session: &Session<'_>,
    caller: &Caller,
    client: &ClientSettings,
    settings: RespSettings,
    call: &CommandCall,
) -> CommandResult {
    let is_all = call.spec.has(CommandFlag::AllDatabases);
    let databases = flushed_databases(is_all, &call.arguments, client.database, settings)?;
    let range = KeyRange::prefix(if is_all { "" } else { client.database.prefix() });
    let audit = DeletionAudit::new(caller, client.peer, call.spec.name, Some(&range))
        .in_database((!is_all).then_some(client.database.number()));

    let mut deleted = 0;
    for database in databases {
        let mut listing = KeyListing::for_flush(caller, database)?;
        while let Some(query) = listing.query(BATCH_ITEMS_MAX, Projection::Header) {
            let page = session.delete_listed(&query, |key| listing.includes(key), &audit).await?;
            deleted += page.deleted;
            listing.advance(page.next)?;
        }
    }

    if deleted == 0 {
        audit.log_without_keys();
    }
    Ok(Reply::OK)
}

/// Runs `DEL` or `UNLINK` outside a transaction. Invalid keys and missing permissions are detected
/// before the first batch is written.
pub(crate) async fn delete_all(
    session: &Session<'_>,
    caller: &Caller,
    client: &ClientSettings,
    call: &CommandCall,
) -> CommandResult {
    let names = call.arguments.iter();
    let keys = names.map(|name| client.database.key(name)).collect::<Result<Vec<_>, _>>()?;
    for key in &keys {
        caller.check_key(Permission::Write, key)?;
    }

    let audit = DeletionAudit::new(caller, client.peer, call.spec.name, None)
        .in_database(Some(client.database.number()));
    let mut deleted = 0;
    for keys in keys.chunks(BATCH_ITEMS_MAX) {
        deleted += session.delete_keys(keys.to_vec(), &audit).await?;
    }

    if deleted == 0 {
        audit.log_without_keys();
    }
    Ok(Reply::count(deleted))
}
