//! Deletes more keys than fit in a transaction. Many frameworks clear their caches with a `DEL` of
//! all keys that `KEYS` has returned. Keys are deleted in unconditional batches, so keys that expire
//! concurrently do not cause conflicts.

use kvstore_service::{Caller, DeletionAudit, Permission, Session};
use kvstore_types::limits::BATCH_ITEMS_MAX;

use crate::{
    handler::{call::CommandCall, command::CommandResult},
    node::client::ClientSettings,
    protocol::reply::Reply,
};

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
