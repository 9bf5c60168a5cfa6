//! `EVAL` and its variants.
//!
//! A transaction can start on an [async worker](crate::limits), where it must not block or run for
//! long. There, `require_thread` fails, and the transaction is rolled back and runs again on a
//! blocking thread. If a script is interrupted on an async worker, its next `SCRIPT_RUNS_ON_THREAD`
//! runs move to a thread before the script starts, so that its work is not done twice.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;
use kvstore_service::Permission;

use crate::{
    error::CommandError,
    handler::{
        arguments::{parse_integer, split},
        command::{CommandContext, CommandResult},
    },
    limits::SCRIPT_RUNS_ON_THREAD,
    lua::{self, ScriptAccess, ScriptEntry, ScriptInvocation},
    node::{
        peer_message::{self, FIND_SCRIPT},
        script_cache::{CompiledScript, RunHints},
    },
};

/// The length of a SHA-1 digest in hexadecimal.
const DIGEST_CHARS: usize = 40;

/// Returns the script for the first argument of a command, which is its source or its digest.
type ScriptLookup = fn(&mut CommandContext<'_>, &[u8]) -> Result<Arc<CompiledScript>, CommandError>;

pub(crate) fn eval(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    run(context, compile, ScriptAccess::Write, arguments)
}

pub(crate) fn evalsha(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    run(context, find, ScriptAccess::Write, arguments)
}

pub(crate) fn eval_ro(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    run(context, compile, ScriptAccess::Read, arguments)
}

pub(crate) fn evalsha_ro(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    run(context, find, ScriptAccess::Read, arguments)
}

fn run(
    context: &mut CommandContext<'_>,
    lookup: ScriptLookup,
    access: ScriptAccess,
    arguments: &[Bytes],
) -> CommandResult {
    check_permission(context)?;

    let ([script, count], rest) = split(arguments)?;
    let count = usize::try_from(parse_integer(count)?)
        .map_err(|_| CommandError::text("ERR Number of keys can't be negative"))?;
    let (keys, values) = rest
        .split_at_checked(count)
        .ok_or(CommandError::text("ERR Number of keys can't be greater than number of args"))?;

    let script = lookup(context, script)?;
    let access = if script.is_read_only { ScriptAccess::Read } else { access };
    let entry = ScriptEntry::Script;
    let invocation =
        ScriptInvocation { sha: &script.sha, bytecode: &script.bytecode, entry, keys, values };
    run_with_hints(context, &invocation, access, &script.hints)
}

/// Runs a script or a function on the kind of thread that its hints suggest, and updates them.
pub(super) fn run_with_hints(
    context: &mut CommandContext<'_>,
    invocation: &ScriptInvocation<'_>,
    access: ScriptAccess,
    hints: &RunHints,
) -> CommandResult {
    let is_on_thread = context.view.is_on_thread();
    if !is_on_thread {
        move_to_thread_if_needed(context, hints)?;
    }

    // Remember whether the script calls a command that depends on this node. A follower runs such a
    // script itself the next time, instead of forwarding it to the leader first.
    context.state.node_use.begin_script();
    let result = lua::run(context, invocation, access);
    hints.uses_node.store(context.state.node_use.is_used(), Relaxed);

    // A `Text` error is a result of the script, while any other error has interrupted the script.
    let is_unfinished = result.as_ref().is_err_and(|error| !matches!(error, CommandError::Text(_)));
    if !is_on_thread && is_unfinished {
        hints.runs_on_thread.store(SCRIPT_RUNS_ON_THREAD, Relaxed);
    }
    result
}

/// Moves the transaction to a blocking thread if the script has recently failed to finish on an
/// async worker, and counts down the runs for which that applies.
fn move_to_thread_if_needed(
    context: &mut CommandContext<'_>,
    hints: &RunHints,
) -> Result<(), CommandError> {
    let countdown = hints.runs_on_thread.try_update(Relaxed, Relaxed, |runs| runs.checked_sub(1));
    if countdown.is_ok() {
        context.view.require_thread()?;
    }
    Ok(())
}

/// Rejects a token that cannot access any keys, so that it cannot occupy the script threads.
pub(super) fn check_permission(context: &CommandContext<'_>) -> Result<(), CommandError> {
    let caller = context.view.caller();
    let permission =
        if caller.has(Permission::Write) { Permission::Write } else { Permission::Read };
    Ok(caller.check(permission)?)
}

/// Compiles a script unless it is cached.
fn compile(
    context: &mut CommandContext<'_>,
    source: &[u8],
) -> Result<Arc<CompiledScript>, CommandError> {
    let sha = lua::sha1_hex(source);
    if let Some(script) = context.node.scripts.lock().get(&sha) {
        return Ok(script);
    }

    context.view.require_thread()?;
    let script = lua::compile(source)?;
    context.node.scripts.lock().insert_evaluated(&script);
    Ok(script)
}

/// Like `compile`, for a script that clients will name by its digest.
pub(super) fn load(
    context: &mut CommandContext<'_>,
    source: &[u8],
) -> Result<Arc<CompiledScript>, CommandError> {
    let script = compile(context, source)?;
    context.node.scripts.lock().insert_loaded(&script);
    Ok(script)
}

/// Looks for a script in this node's cache, and then in those of the other cluster nodes.
pub(super) fn find(
    context: &mut CommandContext<'_>,
    sha: &[u8],
) -> Result<Arc<CompiledScript>, CommandError> {
    // One extra byte is enough to keep a longer argument from matching a digest.
    let sha = sha.get(..=DIGEST_CHARS).unwrap_or(sha);
    let sha = std::str::from_utf8(sha).unwrap_or_default().to_ascii_lowercase();
    if let Some(script) = context.node.scripts.lock().get(&sha) {
        return Ok(script);
    }

    context.check_deadline()?;
    // Only the nodes that have the script respond, each with its source.
    let sources = context.view.broadcast(|| peer_message::encode(FIND_SCRIPT, sha.as_bytes()))?;
    let missing = CommandError::text("NOSCRIPT No matching script. Please use EVAL.");
    load(context, sources.first().ok_or(missing)?)
}
