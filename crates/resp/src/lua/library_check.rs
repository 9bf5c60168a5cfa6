//! Finds the functions of a new library for `FUNCTION LOAD`, by running its top level in an
//! interpreter of its own.

use std::time::Instant;

use kvstore_structures::LibraryFunction;
use kvstore_types::escape;
use mlua::{LuaString, Table};

use super::{
    interpreter::{Interpreter, ScriptInterruption},
    library_loader::Evaluation,
    quota::ScriptQuota,
    script_log::{hold_messages, take_messages},
};
use crate::{
    error::CommandError,
    handler::{command::CommandContext, side_effects::SideEffect},
    limits::{LIBRARIES_BYTES_MAX, LIBRARY_HEAP_BYTES},
    node::function_cache::CompiledLibrary,
};

/// A library's top level may use this fraction of a transaction's time. That is half a second, as in
/// Redis, and leaves time for the call that has to evaluate the library again.
const TIME_DIVISOR: u32 = 10;

const TOO_SLOW: CommandError =
    CommandError::text("ERR Error registering functions: ERR FUNCTION LOAD timeout");
const TOO_MUCH_MEMORY: CommandError = CommandError::text(
    "ERR Error registering functions: ERR the library's top level exceeded its memory limit (the \
     limit is 8 MiB, or less with a small --memory-mb)",
);

/// Returns the functions that a library registers. The transaction must be on a blocking thread.
pub(crate) fn registered_functions(
    context: &mut CommandContext<'_>,
    library: &CompiledLibrary,
) -> Result<Vec<LibraryFunction>, CommandError> {
    let budget_bytes = usize::try_from(context.node.service.budget().limit()).unwrap_or(usize::MAX);
    let heap_bytes = LIBRARY_HEAP_BYTES.min(budget_bytes / 2);
    let _reservation = context.view.reserve(heap_bytes)?;

    let interpreter = Interpreter::new().map_err(|error| format!("ERR {error}"))?;

    let own_deadline = Instant::now() + context.view.time_limits().transaction / TIME_DIVISOR;
    let deadline = own_deadline.min(context.deadline.at);
    let quota = ScriptQuota { deadline, heap_bytes, is_on_thread: true };
    interpreter.apply_quota(quota);

    if context.view.may_guess() {
        hold_messages(&interpreter.lua);
    }
    let chunk = interpreter.load_library(&library.bytecode);
    let result = chunk
        .and_then(|chunk| interpreter.evaluate_library(&chunk, Evaluation::Definitions, quota));
    for text in take_messages(&interpreter.lua) {
        context.cause(SideEffect::LogScriptMessage(text))?;
    }

    let definitions = match result {
        Ok(definitions) => definitions,
        Err(ScriptInterruption::Failed(error)) => {
            let is_too_slow = error.is_timeout() && deadline == own_deadline;
            return Err(if is_too_slow { TOO_SLOW } else { error });
        }
        // The other interruptions need an async worker or a running function.
        Err(_) => return Err(TOO_MUCH_MEMORY),
    };

    read_definitions(&definitions)
}

pub(crate) fn libraries_too_large() -> CommandError {
    let message = format!(
        "ERR all libraries together must not exceed {LIBRARIES_BYTES_MAX} bytes; remove unused \
         ones with FUNCTION DELETE"
    );
    CommandError::over_limit("size of all libraries", message)
}

fn read_definitions(definitions: &Table) -> Result<Vec<LibraryFunction>, CommandError> {
    let mut functions = Vec::new();
    let mut description_bytes = 0;

    for definition in definitions.sequence_values::<Table>() {
        let function = definition.and_then(|definition| read_definition(&definition));
        let function = function.map_err(|error| format!("ERR {error}"))?;

        // Many functions can share one long string, so the size of the heap does not limit them.
        description_bytes += function.description.as_ref().map_or(0, String::len);
        if description_bytes > LIBRARIES_BYTES_MAX {
            return Err(libraries_too_large());
        }
        functions.push(function);
    }
    Ok(functions)
}

fn read_definition(definition: &Table) -> mlua::Result<LibraryFunction> {
    let description: Option<LuaString> = definition.raw_get("description")?;
    let flags: Option<Vec<String>> = definition.raw_get("flags")?;

    Ok(LibraryFunction {
        name: definition.raw_get("name")?,
        description: description.map(|text| escape::to_text(&text.as_bytes()).into_owned()),
        flags: flags.unwrap_or_default(),
    })
}
