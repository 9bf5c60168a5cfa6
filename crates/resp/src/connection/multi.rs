//! The connection's side of `MULTI`, `EXEC`, `DISCARD` and `WATCH`. A *block* consists of the
//! commands between `MULTI` and `EXEC`.
//!
//! If a command is rejected while a block is open, the block is aborted, and `EXEC` fails with
//! `EXECABORT`. If a `WATCH` has failed, `EXEC` returns null, as if a watched key had changed.

use std::sync::Arc;

use bytes::Bytes;
use kvstore_service::{MissingKeyWatch, RejectionReason, Reservation, Session};
use kvstore_types::{
    Key, Revision,
    limits::{BATCH_ITEMS_MAX, ITEM_OVERHEAD_BYTES},
};

use super::{request::RespRequest, runs::RunNeeds};
use crate::{
    error::CommandError,
    execution::operation::{Operation, Watch},
    handler::{
        call::CommandCall,
        command::CommandResult,
        properties::{CommandKind, ConnectionAction},
    },
    node::{
        client::ClientSettings, memory_shares::waiting_commands_full, state::RespNode,
        watch_counts::CountedWatches,
    },
    protocol::reply::Reply,
};

/// The state that a connection collects for its next `EXEC`.
#[derive(Default)]
pub(super) struct MultiState {
    block: Option<Box<OpenBlock>>,
    watched: Option<Box<WatchedKeys>>,
}

/// When the `EXEC` of a queued command arrives.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ExecArrival {
    InThisRun,
    /// The client decides how long the queued command stays in memory.
    Later,
}

/// A block that `EXEC` has ended.
pub(super) enum EndedBlock {
    /// The operation, and the memory of its commands.
    Runnable(Operation, Reservation),
    WatchFailed,
}

/// The commands queued between `MULTI` and `EXEC`.
struct OpenBlock {
    calls: Vec<CommandCall>,
    needs: RunNeeds,
    reservation: Reservation,
    /// Whether a command was rejected, in which case `EXEC` runs none of them.
    is_aborted: bool,
}

/// The keys passed to `WATCH`, each with its revision at that time.
struct WatchedKeys {
    keys: Vec<(Key, Option<Revision>)>,
    missing: Option<MissingKeyWatch>,
    /// Whether a `WATCH` failed. The client may already have sent its transaction, which must not
    /// run without the check.
    has_failed: bool,
    reservation: Reservation,
    /// Includes these keys in the node's statistics until it is dropped.
    counted: CountedWatches,
}

impl MultiState {
    pub(super) const fn is_in_block(&self) -> bool {
        self.block.is_some()
    }

    /// Returns whether the connection has neither an open block nor a `WATCH`.
    pub(super) const fn is_empty(&self) -> bool {
        self.block.is_none() && self.watched.is_none()
    }

    /// Returns the commands of the open block, which has none once it is aborted.
    pub(super) fn queued_calls(&self) -> Option<&[CommandCall]> {
        self.block.as_ref().map(|block| &*block.calls)
    }

    pub(super) fn block_needs(&self) -> Option<RunNeeds> {
        self.block.as_ref().map(|block| block.needs)
    }

    pub(super) fn watched_key_count(&self) -> usize {
        self.watched.as_ref().map_or(0, |watched| watched.keys.len())
    }

    pub(super) fn begin(&mut self, node: &RespNode) -> CommandResult {
        if self.block.is_some() {
            return Err(CommandError::text("ERR MULTI calls can not be nested"));
        }

        self.block = Some(Box::new(OpenBlock {
            calls: Vec::new(),
            reservation: node.service.budget().empty_reservation(),
            is_aborted: false,
            needs: RunNeeds::default(),
        }));
        Ok(Reply::OK)
    }

    pub(super) fn discard(&mut self) -> CommandResult {
        self.block.take().ok_or(CommandError::text("ERR DISCARD without MULTI"))?;
        self.watched = None;
        Ok(Reply::OK)
    }

    /// Queues a command for `EXEC`.
    pub(super) fn enqueue(
        &mut self,
        node: &RespNode,
        call: CommandCall,
        exec: ExecArrival,
    ) -> CommandResult {
        if call.spec.kind == CommandKind::Mode {
            return Err(CommandError::text("ERR Command not allowed inside a transaction"));
        }

        if let Some(block) = &mut self.block
            && !block.is_aborted
        {
            block.reserve(node, &call, exec)?;
            block.push(call, exec);
        }
        Ok(Reply::status("QUEUED"))
    }

    /// Aborts the open block after one of its commands was rejected.
    pub(super) fn abort(&mut self) {
        if let Some(block) = &mut self.block {
            block.calls = Vec::new();
            block.is_aborted = true;
            let _ = block.reservation.resize(0);
        }
    }

    /// Ends the block for `EXEC`.
    pub(super) fn take_block(&mut self) -> Result<EndedBlock, CommandError> {
        let OpenBlock { calls, reservation, is_aborted, .. } =
            *self.block.take().ok_or(CommandError::text("ERR EXEC without MULTI"))?;
        let watched = self.watched.take();
        if is_aborted {
            return Err(CommandError::text(
                "EXECABORT Transaction discarded because of previous errors.",
            ));
        }

        let watch = match watched {
            Some(watched) if watched.has_failed => return Ok(EndedBlock::WatchFailed),
            Some(watched) => {
                Watch { revisions: watched.keys, missing: watched.missing.map(Arc::new) }
            }
            None => Watch::default(),
        };
        Ok(EndedBlock::Runnable(Operation::Exec(calls, watch), reservation))
    }

    /// Returns the error for a rejected command. This aborts an open block, and a rejected
    /// `EXEC` also discards it.
    pub(super) fn reject(
        &mut self,
        node: &RespNode,
        client: &ClientSettings,
        request: &RespRequest<'_>,
        error: CommandError,
    ) -> CommandError {
        self.abort();

        // A text error is a mistake in the command itself. Any other error comes from the server.
        let is_from_server = !matches!(error, CommandError::Text(_));
        match request.action() {
            // The client cannot have foreseen the error, so it may already have sent its block.
            // That block must not run while the keys are not watched.
            Some(ConnectionAction::Watch) if is_from_server => {
                self.watched(node, client).has_failed = true
            }
            Some(ConnectionAction::Exec) => {
                let _ = self.discard();
                if let CommandError::Text(text) = &error {
                    let cause = text.trim_start_matches("ERR ");
                    return format!("EXECABORT Transaction discarded because of: {cause}").into();
                }
            }
            _ => {}
        }
        error
    }

    pub(super) async fn watch(
        &mut self,
        node: &RespNode,
        client: &ClientSettings,
        session: &Session<'_>,
        names: &[Bytes],
    ) -> CommandResult {
        if self.block.is_some() {
            return Err(CommandError::text("ERR WATCH inside MULTI is not allowed"));
        }

        let database = client.database;
        let watched = self.watched(node, client);
        // Assume a failure, so that an early return leaves the flag set. Success restores it.
        let had_failed = std::mem::replace(&mut watched.has_failed, true);

        if watched.keys.len() + names.len() > BATCH_ITEMS_MAX {
            let text = format!("ERR a connection can watch at most {BATCH_ITEMS_MAX} keys");
            return Err(CommandError::over_limit("watched keys", text));
        }

        let keys: Vec<Key> =
            names.iter().map(|name| database.key(name)).collect::<Result<_, _>>()?;
        // The watch of a missing key also covers a marker.
        let bytes: usize =
            keys.iter().map(|key| key.as_bytes().len() + 2 * ITEM_OVERHEAD_BYTES).sum();
        let is_reserved = watched.reservation.grow(bytes as u64);
        if !is_reserved {
            return Err(waiting_commands_full());
        }

        let revisions = session.watch_keys(&keys, &mut watched.missing).await?;
        watched.keys.extend(revisions);
        watched.counted.add(keys);
        watched.has_failed = had_failed;
        Ok(Reply::OK)
    }

    pub(super) fn unwatch(&mut self) {
        self.watched = None;
    }

    fn watched(&mut self, node: &RespNode, client: &ClientSettings) -> &mut WatchedKeys {
        let budget = &node.shares.waiting_commands;
        self.watched.get_or_insert_with(|| {
            let reservation = budget.empty_reservation();
            let activity = Arc::clone(&client.activity);
            let counted = CountedWatches::new(Arc::clone(&node.watches), activity);
            Box::new(WatchedKeys {
                keys: Vec::new(),
                missing: None,
                has_failed: false,
                reservation,
                counted,
            })
        })
    }
}

impl OpenBlock {
    /// Reserves the memory for one more command.
    fn reserve(
        &mut self,
        node: &RespNode,
        call: &CommandCall,
        exec: ExecArrival,
    ) -> Result<(), CommandError> {
        let sizes = call.arguments.iter().map(|argument| argument.len() + size_of::<Bytes>());
        let bytes = (sizes.sum::<usize>() + ITEM_OVERHEAD_BYTES) as u64;
        if self.reservation.bytes() + bytes > node.service.limits().body_bytes_max as u64 {
            return Err(CommandError::Limit(
                "the queued commands of the transaction exceed max_body_bytes",
            ));
        }

        // A block that has arrived as a whole counts as an ordinary request. A block that must wait
        // for its `EXEC` uses a separate budget. The first command decides which one applies.
        if exec == ExecArrival::Later && self.calls.is_empty() {
            self.reservation = node.shares.waiting_commands.empty_reservation();
        }

        let is_reserved = self.reservation.grow(bytes);
        if is_reserved {
            Ok(())
        } else if exec == ExecArrival::Later {
            Err(waiting_commands_full())
        } else {
            Err(RejectionReason::MemoryFull.into())
        }
    }

    fn push(&mut self, mut call: CommandCall, exec: ExecArrival) {
        if exec == ExecArrival::Later {
            // Copy the arguments, because a slice would keep its whole receive buffer alive.
            for argument in &mut call.arguments {
                *argument = Bytes::copy_from_slice(argument);
            }
        }

        self.needs.add_queued(call.spec, call.len_with_name());
        self.calls.push(call);
    }
}
