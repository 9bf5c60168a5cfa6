//! Runs Lua scripts with Luau. This module keeps one interpreter per thread, and enforces the time
//! and memory limits. A script runs inside a transaction, so any failure rolls it back. It calls
//! commands only through the command table in its context.

mod builtins;
mod codec_error;
mod codec_functions;
mod compile;
mod convert;
mod export;
mod function_calls;
mod interpreter;
mod json_decode;
mod json_encode;
mod json_lexer;
mod library_check;
mod library_header;
mod library_instances;
mod library_loader;
mod loaded_scripts;
mod msgpack_decode;
mod msgpack_encode;
mod msgpack_values;
mod quota;
mod script_log;
mod source;

use std::{cell::RefCell, time::Instant};

use bytes::Bytes;

use self::{
    interpreter::{Interpreter, ScriptHost, ScriptInterruption},
    quota::ScriptQuota,
    script_log::{hold_messages, take_messages},
};
use crate::{
    error::CommandError,
    handler::{
        command::{CommandContext, CommandResult, CommandSpec},
        properties::CommandKind,
        side_effects::SideEffect,
    },
    limits::SCRIPT_HEAPS_BYTES,
    protocol::reply::Reply,
};

pub(crate) use self::{
    compile::{compile, compile_library},
    interpreter::{ScriptEntry, ScriptInvocation, sha1_hex},
    library_check::{libraries_too_large, registered_functions},
    library_header::library_name,
};

/// Whether a script may write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScriptAccess {
    Read,
    Write,
}

thread_local! {
    /// The thread's cached interpreter. Creating an interpreter takes longer than running most
    /// scripts.
    static INTERPRETER: RefCell<Option<Interpreter>> = const { RefCell::new(None) };
}

/// Runs a script. Most scripts need little memory, so a script starts with a small heap and is
/// retried with a larger one if it runs out. Only the small heap is used on an async worker, which
/// bounds the time between two checks of the deadline.
pub(crate) fn run(
    context: &mut CommandContext<'_>,
    invocation: &ScriptInvocation<'_>,
    access: ScriptAccess,
) -> CommandResult {
    let budget_bytes = usize::try_from(context.node.service.budget().limit()).unwrap_or(usize::MAX);
    let random_seed = context.state.operation.next_random_seed();

    for (attempt, heap_bytes) in SCRIPT_HEAPS_BYTES.into_iter().enumerate() {
        // A heap as large as the budget could never be reserved.
        let heap_bytes = if heap_bytes < budget_bytes { heap_bytes } else { budget_bytes / 2 };
        let is_smallest_heap = attempt == 0;
        let _reservation = if is_smallest_heap {
            None
        } else {
            context.view.require_thread()?;
            Some(context.view.reserve(heap_bytes)?)
        };

        let interpreter = match INTERPRETER.take() {
            Some(cached) => cached,
            None => Interpreter::new().map_err(|error| format!("ERR {error}"))?,
        };

        let result =
            run_attempt(context, &interpreter, invocation, access, heap_bytes, random_seed);
        match result {
            // This interruption occurs only on an async worker, where `require_thread` always
            // fails. The whole transaction then runs again on a blocking thread.
            Err(ScriptInterruption::NeedsThread) => context.view.require_thread()?,

            Err(ScriptInterruption::OutOfMemory) => {}
            Err(ScriptInterruption::Failed(failure)) => return Err(failure),
            Err(ScriptInterruption::FunctionFailed(failure)) => {
                INTERPRETER.set(is_smallest_heap.then_some(interpreter));
                return Err(failure);
            }
            Ok(reply) => {
                // An interpreter with a larger heap is dropped, because its reservation ends here.
                INTERPRETER.set(is_smallest_heap.then_some(interpreter));
                return Ok(reply);
            }
        }
    }

    Err(CommandError::Limit(
        "the script exceeded its memory limit and was rolled back (the limit is 64 MiB, or less \
         with a small --memory-mb)",
    ))
}

/// Runs a script once with a heap of this size, and undoes its changes if it does not finish.
fn run_attempt(
    context: &mut CommandContext<'_>,
    interpreter: &Interpreter,
    invocation: &ScriptInvocation<'_>,
    access: ScriptAccess,
    heap_bytes: usize,
    random_seed: u64,
) -> Result<Reply, ScriptInterruption> {
    let node = context.node;
    let database = context.client.database;
    let charged = context.state.meter.bytes();
    let is_on_thread = context.view.is_on_thread();
    let quota = ScriptQuota { deadline: context.deadline.at, heap_bytes, is_on_thread };

    if context.view.may_guess() {
        hold_messages(&interpreter.lua);
    }

    // This is set as soon as the script has received a reply that may rest on a wrong guess.
    let mut guess_deadline = None;
    let result = context.atomically(|context| {
        let call = &mut |arguments: &[Bytes]| {
            // The reply to the previous command has already been copied to the script's heap.
            context.state.meter.release_to(charged);
            let result = call_command(context, access, arguments);

            if guess_deadline.is_none()
                && let Some(time) = context.view.time_after_guess()
            {
                interpreter.stop_at(*guess_deadline.insert(Instant::now() + time));
            }
            result
        };
        let command_bytes_max = node.service.limits().body_bytes_max;
        let host = ScriptHost {
            call,
            command_bytes_max,
            budget: &node.reply_budget,
            library_share: &node.shares.libraries,
            random_seed,
        };

        match invocation.entry {
            ScriptEntry::Script => interpreter.run(invocation, quota, host),
            ScriptEntry::Function { name, caller } => {
                interpreter.run_function(invocation, name, caller, quota, host)
            }
        }
    });

    context.state.meter.release_to(charged);

    // A `SELECT` inside a script only lasts until the script ends.
    if context.client.database != database {
        context.settings_mut().database = database;
    }

    let messages = take_messages(&interpreter.lua);
    if let ScriptEntry::Function { caller, .. } = invocation.entry {
        let mut instances = interpreter.instances.borrow_mut();
        if guess_deadline.is_some() {
            // The function may have kept a wrong guess in its library's variables.
            instances.reset(invocation.sha, caller);
        } else if context.view.may_guess()
            && let Some(changes) = instances.changes(invocation.sha, caller)
        {
            // Another command of the transaction may guess wrong.
            let effect = SideEffect::KeepLibraryVariables(changes);
            context.cause(effect).map_err(ScriptInterruption::Failed)?;
        }
    }
    if result.is_err() && guess_deadline.is_some_and(|deadline| Instant::now() >= deadline) {
        return Err(ScriptInterruption::Failed(context.view.cut_run_short().into()));
    }

    for text in messages {
        context.cause(SideEffect::LogScriptMessage(text)).map_err(ScriptInterruption::Failed)?;
    }
    result
}

/// Implements `redis.call` and `redis.pcall`.
fn call_command(
    context: &mut CommandContext<'_>,
    access: ScriptAccess,
    arguments: &[Bytes],
) -> CommandResult {
    let (name, rest) = arguments.split_first().ok_or(CommandError::text(
        "ERR Please specify at least one argument for this redis lib call",
    ))?;
    let Some((_, spec)) = context.table.find(name) else {
        context.cause(SideEffect::LogUnsupportedCommand(name.clone()))?;
        return Err(CommandError::text("ERR Unknown Redis command called from script"));
    };

    check_arity(spec, rest)?;
    check_allowed(spec, access)?;
    context.call(spec, rest)
}

/// Checks the number of arguments of a command and of its subcommand. `arguments` excludes the
/// command's name.
fn check_arity(spec: &CommandSpec, arguments: &[Bytes]) -> Result<(), CommandError> {
    let count_with_name = arguments.len() + 1;
    let has_wrong_subcommand_arity = match (spec.options.subcommands, arguments) {
        (Some(subcommands), [name, ..]) => subcommands.has_wrong_arity(name, count_with_name),
        _ => false,
    };

    if !spec.accepts(count_with_name) || has_wrong_subcommand_arity {
        let message = "ERR Wrong number of args calling Redis command from script";
        return Err(CommandError::text(message));
    }
    Ok(())
}

/// Checks that a script may call the command. A blocking command is allowed, but does not wait.
fn check_allowed(spec: &CommandSpec, access: ScriptAccess) -> Result<(), CommandError> {
    if matches!(spec.kind, CommandKind::Session | CommandKind::Script | CommandKind::Mode) {
        return Err(CommandError::text("ERR This Redis command is not allowed from script"));
    }

    if access == ScriptAccess::Read && spec.writes() {
        let message = "ERR Write commands are not allowed from read-only scripts.";
        return Err(CommandError::text(message));
    }

    Ok(())
}
