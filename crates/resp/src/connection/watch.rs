//! Implements `WATCH`, which records the revisions of keys for the next `EXEC` to check.

use std::sync::Arc;

use bytes::Bytes;
use kvstore_service::Session;
use kvstore_types::{
    Key,
    limits::{BATCH_ITEMS_MAX, ITEM_OVERHEAD_BYTES},
};

use crate::{
    connection::state::{RespConnection, WatchedKeys},
    error::CommandError,
    handler::command::CommandResult,
    node::{memory_shares::waiting_commands_full, watch_counts::CountedWatches},
    protocol::reply::Reply,
};

impl RespConnection<'_> {
    pub(crate) async fn watch(&mut self, session: &Session<'_>, names: &[Bytes]) -> CommandResult {
        if self.queue.is_some() {
            return Err(CommandError::text("ERR WATCH inside MULTI is not allowed"));
        }

        let database = self.client.database;
        let watched = self.watched();
        // Assume a failure, so that an early return leaves the flag set. Success restores it.
        let had_failed = std::mem::replace(&mut watched.has_failed, true);

        if watched.keys.len() + names.len() > BATCH_ITEMS_MAX {
            let text = format!("ERR a connection can watch at most {BATCH_ITEMS_MAX} keys");
            return Err(CommandError::over_limit("watched keys", text));
        }

        let keys: Vec<Key> =
            names.iter().map(|name| database.key(name)).collect::<Result<_, _>>()?;
        let bytes: usize = keys.iter().map(|key| key.as_bytes().len() + ITEM_OVERHEAD_BYTES).sum();
        let revisions = session.revisions(&keys).await?;

        let is_reserved = watched.reservation.grow(bytes as u64);
        if !is_reserved {
            return Err(waiting_commands_full());
        }
        watched.keys.extend(revisions);
        watched.counted.add(keys);
        watched.has_failed = had_failed;
        Ok(Reply::OK)
    }

    pub(crate) fn watched(&mut self) -> &mut WatchedKeys {
        let budget = &self.node.shares.waiting_commands;
        self.watched.get_or_insert_with(|| {
            let reservation = budget.empty_reservation();
            let activity = Arc::clone(&self.client.activity);
            let counted = CountedWatches::new(Arc::clone(&self.node.watches), activity);
            Box::new(WatchedKeys { keys: Vec::new(), has_failed: false, reservation, counted })
        })
    }
}
