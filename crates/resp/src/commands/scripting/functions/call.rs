//! `FCALL` and `FCALL_RO`, which run a function like a script.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    commands::scripting::eval::{check_permission, run_with_hints},
    error::CommandError,
    handler::{
        arguments::split,
        command::{CommandContext, CommandResult},
    },
    lua::{self, ScriptAccess, ScriptEntry, ScriptInvocation},
    node::function_cache::{CachedLibrary, CompiledLibrary},
    protocol::numbers::integer,
};

pub(crate) fn fcall(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    call(context, ScriptAccess::Write, arguments)
}

pub(crate) fn fcall_ro(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    call(context, ScriptAccess::Read, arguments)
}

fn call(
    context: &mut CommandContext<'_>,
    allowed: ScriptAccess,
    arguments: &[Bytes],
) -> CommandResult {
    check_permission(context)?;

    let ([name, count], rest) = split(arguments)?;
    let catalog = context.node.functions.current(context.view)?;
    let function = catalog.function(name).ok_or(CommandError::text("ERR Function not found"))?;
    let (keys, values) = split_keys(count, rest)?;

    let access = if function.is_read_only { ScriptAccess::Read } else { ScriptAccess::Write };
    if access == ScriptAccess::Write && allowed == ScriptAccess::Read {
        let message = "ERR Can not execute a script with write flag using *_ro command.";
        return Err(CommandError::text(message));
    }

    let CompiledLibrary { sha, bytecode } = compile(context, &function.library)?;
    let caller = Arc::clone(context.view.shared_caller());
    let entry = ScriptEntry::Function { name: &function.name, caller: &caller };
    let invocation = ScriptInvocation { sha, bytecode, entry, keys, values };
    run_with_hints(context, &invocation, access, &function.hints)
}

/// Splits the arguments after the number of keys into the keys and the other values.
fn split_keys<'a>(
    count: &[u8],
    rest: &'a [Bytes],
) -> Result<(&'a [Bytes], &'a [Bytes]), CommandError> {
    let count = integer(count).ok_or(CommandError::text("ERR Bad number of keys provided"))?;
    let count = usize::try_from(count)
        .map_err(|_| CommandError::text("ERR Number of keys can't be negative"))?;
    rest.split_at_checked(count)
        .ok_or(CommandError::text("ERR Number of keys can't be greater than number of args"))
}

/// Compiles a library unless this node has already done so.
fn compile<'a>(
    context: &mut CommandContext<'_>,
    library: &'a CachedLibrary,
) -> Result<&'a CompiledLibrary, CommandError> {
    if let Some(compiled) = library.compiled.get() {
        return Ok(compiled);
    }

    context.view.require_thread()?;
    let compiled = lua::compile_library(&library.stored.code)?;
    Ok(library.compiled.get_or_init(|| compiled))
}
