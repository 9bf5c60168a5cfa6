//! Deletes many keys in one commit. Many frameworks clear their caches with a `DEL` of all keys that
//! `KEYS` has returned. The batch has no conditions, so keys that expire concurrently cause no
//! conflicts, and it needs less memory than a transaction that reads them.

use kvstore_service::{Caller, DeletionAudit, Session};
use kvstore_types::limits::{ITEM_OVERHEAD_BYTES, TRANSACTION_ITEMS_MAX};

use crate::{
    error::CommandError,
    handler::{call::CommandCall, command::CommandResult},
    node::client::ClientSettings,
    protocol::reply::Reply,
};

/// Runs `DEL` or `UNLINK` outside a transaction.
pub(crate) async fn delete_all(
    session: &Session<'_>,
    caller: &Caller,
    client: &ClientSettings,
    call: &CommandCall,
) -> CommandResult {
    let budget = session.budget().limit() as usize;
    let keys_max = TRANSACTION_ITEMS_MAX.min(budget / ITEM_OVERHEAD_BYTES);
    if call.arguments.len() > keys_max {
        let text = format!(
            "ERR one command can delete at most {keys_max} keys, so none was deleted; name fewer \
             keys at a time (the limit is {TRANSACTION_ITEMS_MAX}, or less with a small --memory-mb)"
        );
        return Err(CommandError::over_limit("deleted keys", text));
    }

    // The command's own arguments already use some of the budget.
    let bytes = (call.arguments.len() * ITEM_OVERHEAD_BYTES).min(budget / 2);
    let _reservation = session.reserve(bytes as u64)?;

    let names = call.arguments.iter();
    let keys = names.map(|name| client.database.key(name)).collect::<Result<Vec<_>, _>>()?;
    let audit = DeletionAudit::new(caller, client.peer, call.spec.name, None)
        .in_database(Some(client.database.number()));

    let deleted = session.delete_keys(keys, &audit).await?;
    if deleted == 0 {
        audit.log_without_keys();
    }
    Ok(Reply::count(deleted))
}
