//! The connection's side of `MULTI`, `EXEC`, `DISCARD` and `WATCH`.
//!
//! A *block* consists of the commands between `MULTI` and `EXEC`. Two flags keep it from running:
//!
//! - `is_aborted` is set if a command was rejected while the block was open. `EXEC` then fails
//!   with `EXECABORT`.
//! - `has_failed` is set if a `WATCH` could not record the revisions of its keys. `EXEC` then
//!   returns null, as if a watched key had changed.

use std::sync::Arc;

use bytes::Bytes;
use kvstore_service::{RejectionReason, Reservation, Session};
use kvstore_types::{
    Key,
    limits::{BATCH_ITEMS_MAX, ITEM_OVERHEAD_BYTES},
};

use crate::{
    connection::state::{RespConnection, RespRequest, RunNeeds, TransactionQueue, WatchedKeys},
    error::CommandError,
    execution::operation::Operation,
    handler::{
        command::{CommandCall, CommandResult},
        properties::{CommandKind, ConnectionAction},
    },
    node::{memory_shares::waiting_commands_full, state::RespNode, watch_counts::CountedWatches},
    protocol::reply::Reply,
};

impl RespConnection<'_> {
    pub(crate) fn multi(&mut self) -> CommandResult {
        if self.queue.is_some() {
            return Err(CommandError::text("ERR MULTI calls can not be nested"));
        }

        self.queue = Some(Box::new(TransactionQueue {
            calls: Vec::new(),
            reservation: self.node.service.budget().empty_reservation(),
            is_aborted: false,
            needs: RunNeeds::default(),
        }));
        Ok(Reply::OK)
    }

    pub(crate) fn discard(&mut self) -> CommandResult {
        self.queue.take().ok_or(CommandError::text("ERR DISCARD without MULTI"))?;
        self.watched = None;
        Ok(Reply::OK)
    }

    /// Queues a command for `EXEC`. A *run* is a group of pipelined commands that are executed
    /// together. `outlives_run` means that the `EXEC` is not in the current run, so the client
    /// decides how long the command stays in memory.
    pub(crate) fn enqueue(&mut self, call: CommandCall, outlives_run: bool) -> CommandResult {
        if call.spec.kind == CommandKind::Mode {
            return Err(CommandError::text("ERR Command not allowed inside a transaction"));
        }

        if let Some(queue) = &mut self.queue
            && !queue.is_aborted
        {
            queue.reserve(self.node, &call, outlives_run)?;
            queue.push(call, outlives_run);
        }
        Ok(Reply::status("QUEUED"))
    }

    /// Marks the transaction as aborted after a command between `MULTI` and `EXEC` was rejected.
    pub(crate) fn abort(&mut self) {
        if let Some(queue) = &mut self.queue {
            queue.calls = Vec::new();
            queue.is_aborted = true;
            let _ = queue.reservation.resize(0);
        }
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

    /// Ends the block for `EXEC`. Returns `None` if it must not run because a `WATCH` has failed.
    pub(crate) fn take_block(&mut self) -> Result<Option<(Operation, Reservation)>, CommandError> {
        let TransactionQueue { calls, reservation, is_aborted, .. } =
            *self.queue.take().ok_or(CommandError::text("ERR EXEC without MULTI"))?;
        let (watched, watch_failed) = match self.watched.take() {
            Some(watched) => (watched.keys, watched.has_failed),
            None => (Vec::new(), false),
        };

        if is_aborted {
            return Err(CommandError::text(
                "EXECABORT Transaction discarded because of previous errors.",
            ));
        }

        Ok((!watch_failed).then_some((Operation::Exec(calls, watched), reservation)))
    }

    /// Returns the error for a rejected command. This aborts an open transaction, and a rejected
    /// `EXEC` also discards it.
    pub(crate) fn reject(
        &mut self,
        request: &RespRequest<'_>,
        error: CommandError,
    ) -> CommandError {
        self.abort();

        // A text error is a mistake in the command itself. Any other error comes from the server,
        // such as a limit or an overload, and the client cannot have foreseen that error.
        let text = if let CommandError::Text(text) = &error { Some(text) } else { None };
        let is_from_server = text.is_none();
        match request.action() {
            // The client may already have sent its block, which must not run while the keys are
            // not watched.
            Some(ConnectionAction::Watch) if is_from_server => self.watched().has_failed = true,
            Some(ConnectionAction::Exec) => {
                let _ = self.discard();
                if let Some(cause) = text.map(|text| text.trim_start_matches("ERR ")) {
                    return format!("EXECABORT Transaction discarded because of: {cause}").into();
                }
            }
            _ => {}
        }
        error
    }
}

impl TransactionQueue {
    /// Reserves the memory for one more command.
    fn reserve(
        &mut self,
        node: &RespNode,
        call: &CommandCall,
        outlives_run: bool,
    ) -> Result<(), CommandError> {
        let sizes = call.arguments.iter().map(|argument| argument.len() + size_of::<Bytes>());
        let bytes = (sizes.sum::<usize>() + ITEM_OVERHEAD_BYTES) as u64;
        if self.reservation.bytes() + bytes > node.service.limits().body_bytes_max as u64 {
            return Err(CommandError::Limit(
                "the queued commands of the transaction exceed max_body_bytes",
            ));
        }

        // The first command decides which budget pays for the block. If the block has to wait for
        // its `EXEC`, it uses `waiting_commands`, the separate budget for open blocks, watched keys
        // and blocked commands. A block that has arrived as a whole is an ordinary request, and
        // keeps the reservation that `multi` has made in the service's budget.
        if outlives_run && self.calls.is_empty() {
            self.reservation = node.shares.waiting_commands.empty_reservation();
        }

        let is_reserved = self.reservation.grow(bytes);
        if is_reserved {
            Ok(())
        } else if outlives_run {
            Err(waiting_commands_full())
        } else {
            Err(RejectionReason::MemoryFull.into())
        }
    }

    fn push(&mut self, mut call: CommandCall, outlives_run: bool) {
        if outlives_run {
            // Copy the arguments, because a slice would keep its whole receive buffer alive.
            for argument in &mut call.arguments {
                *argument = Bytes::copy_from_slice(argument);
            }
        }

        self.needs.add_queued(call.spec, call.len_with_name());
        self.calls.push(call);
    }
}
