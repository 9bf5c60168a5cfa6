//! Runs Lua scripts with Luau. This module compiles scripts, keeps one interpreter per thread, and
//! enforces the time and memory limits. A script runs inside a transaction, so any failure rolls it
//! back. It calls commands only through the command table in its context.

mod codec_error;
mod convert;
mod interpreter;
mod json_decode;
mod json_encode;
mod msgpack_decode;
mod msgpack_encode;
mod quota;

use std::{cell::RefCell, sync::Arc};

use bytes::Bytes;
use mlua::chunk::Compiler;

use self::{
    interpreter::{Interpreter, ScriptHost, ScriptInterruption},
    quota::ScriptQuota,
};
use crate::{
    error::{CommandError, display_bytes},
    handler::{
        command::{CommandContext, CommandResult, CommandSpec},
        properties::CommandKind,
    },
    limits::{SCRIPT_BYTES_MAX, SCRIPT_HEAPS_BYTES},
    node::{redis_version::RedisVersion, script_cache::CompiledScript},
    protocol::reply::Reply,
};

pub(crate) use self::interpreter::{ScriptInvocation, sha1_hex};

/// The stack size for Luau's compiler, which recurses once per nesting level of the source, up to
/// its own limit.
const COMPILER_STACK_BYTES: usize = 64 << 20;

/// Whether a script may write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScriptAccess {
    Read,
    Write,
}

/// Compiles a client's source code. Bytecode is never accepted from a client, because Luau does not
/// validate it.
pub(crate) fn compile(source: &[u8]) -> Result<Arc<CompiledScript>, CommandError> {
    if source.len() > SCRIPT_BYTES_MAX {
        let message = format!("ERR script must not exceed {SCRIPT_BYTES_MAX} bytes");
        return Err(CommandError::over_limit("script size", message));
    }

    let (shebang, body) = split_shebang(source);
    let is_read_only = has_no_writes_flag(shebang)?;
    let bytecode = compile_on_large_stack(body)?;

    Ok(Arc::new(CompiledScript {
        sha: sha1_hex(source),
        source: Bytes::copy_from_slice(source),
        uses_node: false.into(),
        bytecode: bytecode.into(),
        is_read_only,
        runs_on_thread: 0.into(),
    }))
}

/// Splits a script into its shebang line, which is empty if there is none, and its body.
fn split_shebang(source: &[u8]) -> (&[u8], &[u8]) {
    if !source.starts_with(b"#!") {
        return (&[], source);
    }
    source.split_at(memchr::memchr(b'\n', source).unwrap_or(source.len()))
}

fn compile_on_large_stack(body: &[u8]) -> Result<Vec<u8>, CommandError> {
    let compiled = std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(COMPILER_STACK_BYTES);
        let handle =
            thread.spawn_scoped(scope, || Compiler::new().compile(body).map_err(error_text));
        handle.ok()?.join().ok()
    });

    let compiled =
        compiled.ok_or(CommandError::Limit("cannot start a thread to compile the script"))?;
    compiled.map_err(|message| {
        format!("ERR Error compiling script (new function): user_script:{message}").into()
    })
}

fn error_text(error: mlua::Error) -> String {
    if let mlua::Error::SyntaxError { message, .. } = error { message } else { error.to_string() }
}

/// Parses a shebang line such as `#!lua flags=no-writes`.
fn has_no_writes_flag(shebang: &[u8]) -> Result<bool, CommandError> {
    let mut words = shebang.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    if let Some(engine) = words.next().filter(|engine| *engine != b"#!lua") {
        let engine = display_bytes(engine);
        return Err(format!("ERR Unexpected engine in script shebang: {engine}").into());
    }

    let mut is_read_only = false;
    for option in words {
        let flags = option
            .strip_prefix(b"flags=")
            .ok_or_else(|| format!("ERR Unknown lua shebang option: {}", display_bytes(option)))?;
        for flag in flags.split(|byte| *byte == b',') {
            match flag {
                b"no-writes" => is_read_only = true,
                b"" | b"allow-oom" | b"allow-stale" | b"no-cluster" | b"allow-cross-slot-keys" => {}
                // Upstash's flag for locking only the declared keys, which kvstore always does.
                b"allow-key-locking" => {}
                _ => {
                    let flag = display_bytes(flag);
                    return Err(format!("ERR Unexpected flag in script shebang: {flag}").into());
                }
            }
        }
    }

    Ok(is_read_only)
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
    let version = RedisVersion::of(&context.node.service);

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
            Some(cached) if cached.version == version => cached,
            _ => Interpreter::new(version).map_err(|error| format!("ERR {error}"))?,
        };

        let result = run_attempt(context, &interpreter, invocation, access, heap_bytes);
        match result {
            // This interruption occurs only on an async worker, where `require_thread` always
            // fails. The whole transaction then runs again on a blocking thread.
            Err(ScriptInterruption::NeedsThread) => context.view.require_thread()?,
            Err(ScriptInterruption::OutOfMemory) => {}
            Err(ScriptInterruption::Failed(failure)) => return Err(failure),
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
) -> Result<Reply, ScriptInterruption> {
    let node = context.node;
    let database = context.client.database;
    let charged = context.state.meter.bytes();
    let is_on_thread = context.view.is_on_thread();
    let quota = ScriptQuota { deadline: context.deadline.at, heap_bytes, is_on_thread };

    let result = context.atomically(|context| {
        let call = &mut |arguments: &[Bytes]| {
            // The reply to the previous command has already been copied to the script's heap.
            context.state.meter.release_to(charged);
            call_command(context, access, arguments)
        };
        let command_bytes_max = node.service.limits().body_bytes_max;
        let host = ScriptHost { call, command_bytes_max, budget: &node.reply_budget };
        interpreter.run(invocation, quota, host)
    });

    context.state.meter.release_to(charged);
    if result.is_err() {
        // The cache held no unwritten changes when the script began, so this undoes exactly the
        // script's changes.
        context.state.hashes.discard();
    }

    // A `SELECT` inside a script only lasts until the script ends.
    if context.client.database != database {
        context.settings_mut().database = database;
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
    let (_, spec) = context.table.find(name).ok_or_else(|| {
        context.node.unsupported.log(&[name]);
        CommandError::text("ERR Unknown Redis command called from script")
    })?;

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
