//! Runs one operation, for a transaction or a read, and accounts for the size of its reply.
//!
//! The *view* holds the transaction's reads and uncommitted writes. To *charge* bytes is to reserve
//! them from the node's memory budget for replies, and the *meter* counts the charged bytes.

use std::sync::Arc;

use kvstore_service::RejectionReason;

use crate::{
    error::{CommandError, REPLY_TOO_LARGE},
    execution::{
        operation::{KeyRevisions, Operation},
        prefetch::prefetch_members,
    },
    handler::{
        call::CommandCall,
        command::{CommandContext, CommandResult},
        properties::CommandKind,
    },
    limits::{PREFETCHED_COMMANDS_MAX, REPLIES_BYTES_MAX},
    protocol::reply::Reply,
};

impl Operation {
    /// Runs the operation atomically, and adds the size of its reply to `wire_bytes`.
    pub(super) fn run(
        &self,
        context: &mut CommandContext<'_>,
        wire_bytes: &mut usize,
    ) -> CommandResult {
        // Each script or `MULTI` block keeps its first result of `TIME`, so forget the last one's.
        context.state.time_micros = None;
        context.state.is_compound = match self {
            Self::Command(call) => call.spec.kind == CommandKind::Script,
            Self::Exec(..) => true,
        };

        match self {
            Self::Command(call) => run_call(context, call, wire_bytes),
            Self::Exec(calls, watched) => run_exec(context, calls, watched, wire_bytes),
        }
    }
}

/// Runs a `MULTI` block unless a watched key has changed. A failure undoes all of its effects.
fn run_exec(
    context: &mut CommandContext<'_>,
    calls: &[CommandCall],
    watched: &KeyRevisions,
    wire_bytes: &mut usize,
) -> CommandResult {
    // `hashes` caches the edits of earlier commands. Write those edits to the view first, because
    // they must affect `WATCH` and must survive a rollback.
    context.state.hashes.write_all(context.view)?;
    for (key, revision) in watched {
        if !context.view.is_unchanged(key, *revision)? {
            return Ok(Reply::NullArray);
        }
    }

    let client_before = Arc::clone(context.client);
    let audits_before = context.state.library_audits.len();
    let result = context.atomically(|context| run_queued_calls(context, calls, wire_bytes));
    if result.is_err() {
        context.state.hashes.discard();
        context.state.library_audits.truncate(audits_before);
        *context.client = client_before;
    }
    result
}

/// Returns the array of the calls' replies, including the errors that affect only one call.
fn run_queued_calls(
    context: &mut CommandContext<'_>,
    calls: &[CommandCall],
    wire_bytes: &mut usize,
) -> CommandResult {
    let mut replies = Vec::with_capacity(calls.len());
    for chunk in calls.chunks(PREFETCHED_COMMANDS_MAX) {
        prefetch_members(context, chunk.iter());
        for call in chunk {
            replies.push(match run_call(context, call, wire_bytes) {
                Err(error @ CommandError::Text(_)) => error.into_reply(),
                result => result?,
            });
        }
    }
    Ok(Reply::Array(replies))
}

/// Runs a command and charges for its reply. If the reply is too large, the caller must roll back.
fn run_call(
    context: &mut CommandContext<'_>,
    call: &CommandCall,
    wire_bytes: &mut usize,
) -> CommandResult {
    context.check_deadline()?;

    let memory_before = context.state.meter.bytes();
    let writes_before = context.state.writes;
    context.state.is_in_script = call.spec.kind == CommandKind::Script;
    let result = context.call(call.spec, &call.arguments);

    let is_out_of_memory =
        result.as_ref().is_err_and(|error| error.reason() == Some(RejectionReason::MemoryFull));
    if is_out_of_memory
        && context.state.meter.bytes() as u64 > context.node.reply_budget.limit() / 2
    {
        // The replies occupy more than half of the budget, so a retry would fail in the same way.
        // Clear the failure that the view has recorded, so that the client gets this error instead.
        context.view.take_memory_failure();
        return Err(REPLY_TOO_LARGE);
    }

    let (memory_bytes, sent_bytes) = match &result {
        Ok(reply) => (reply.memory_bytes(), reply.wire_bytes()),
        Err(error) => (error.memory_bytes(), error.memory_bytes()),
    };
    let has_only_read = context.state.writes == writes_before;
    if has_only_read {
        context.state.read_reply_bytes += sent_bytes;
    }

    *wire_bytes += sent_bytes;
    if *wire_bytes > REPLIES_BYTES_MAX {
        return Err(REPLY_TOO_LARGE);
    }

    // Charge exactly the reply's size, no matter how much the handler has charged.
    let memory_after = memory_before + memory_bytes;
    context.state.meter.release_to(memory_after);
    let uncharged = memory_after - context.state.meter.bytes();
    context.charge(uncharged)?;
    result
}
