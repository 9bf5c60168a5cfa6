//! The connection's side of `MULTI`, `EXEC` and `DISCARD`. A *block* consists of the commands
//! between `MULTI` and `EXEC`.
//!
//! If a command is rejected while a block is open, the block is *aborted*, and `EXEC` fails with
//! `EXECABORT`. If a `WATCH` has failed, `EXEC` returns null, as if a watched key had changed.

use bytes::Bytes;
use kvstore_service::{RejectionReason, Reservation};
use kvstore_types::limits::ITEM_OVERHEAD_BYTES;

use crate::{
    connection::{
        request::RespRequest,
        state::{RespConnection, RunNeeds, TransactionQueue},
    },
    error::CommandError,
    execution::operation::Operation,
    handler::{
        call::CommandCall,
        command::CommandResult,
        properties::{CommandKind, ConnectionAction},
    },
    node::{memory_shares::waiting_commands_full, state::RespNode},
    protocol::reply::Reply,
};

/// When the `EXEC` of a queued command arrives. A *run* is a group of pipelined commands that are
/// executed together.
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

    /// Queues a command for `EXEC`.
    pub(super) fn enqueue(&mut self, call: CommandCall, exec: ExecArrival) -> CommandResult {
        if call.spec.kind == CommandKind::Mode {
            return Err(CommandError::text("ERR Command not allowed inside a transaction"));
        }

        if let Some(queue) = &mut self.queue
            && !queue.is_aborted
        {
            queue.reserve(self.node, &call, exec)?;
            queue.push(call, exec);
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

    /// Ends the block for `EXEC`.
    pub(super) fn take_block(&mut self) -> Result<EndedBlock, CommandError> {
        let TransactionQueue { calls, reservation, is_aborted, .. } =
            *self.queue.take().ok_or(CommandError::text("ERR EXEC without MULTI"))?;
        let watched = self.watched.take();
        if is_aborted {
            return Err(CommandError::text(
                "EXECABORT Transaction discarded because of previous errors.",
            ));
        }

        let watched_keys = match watched {
            Some(watched) if watched.has_failed => return Ok(EndedBlock::WatchFailed),
            Some(watched) => watched.keys,
            None => Vec::new(),
        };
        Ok(EndedBlock::Runnable(Operation::Exec(calls, watched_keys), reservation))
    }

    /// Returns the error for a rejected command. This aborts an open transaction, and a rejected
    /// `EXEC` also discards it.
    pub(crate) fn reject(
        &mut self,
        request: &RespRequest<'_>,
        error: CommandError,
    ) -> CommandError {
        self.abort();

        // A text error is a mistake in the command itself. Any other error comes from the server.
        let is_from_server = !matches!(error, CommandError::Text(_));
        match request.action() {
            // The client cannot have foreseen the error, so it may already have sent its block.
            // That block must not run while the keys are not watched.
            Some(ConnectionAction::Watch) if is_from_server => self.watched().has_failed = true,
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
}

impl TransactionQueue {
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
