//! Finds the functions of a new library for `FUNCTION LOAD`, by running its top level in an
//! interpreter of its own.

use std::time::Instant;

use kvstore_service::LibraryFunction;

use super::{
    interpreter::{Interpreter, ScriptInterruption},
    quota::ScriptQuota,
};
use crate::{
    error::CommandError,
    handler::command::CommandContext,
    limits::{LIBRARIES_BYTES_MAX, LIBRARY_HEAP_BYTES},
    node::{function_cache::CompiledLibrary, redis_version::RedisVersion},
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

    let version = RedisVersion::of(&context.node.service);
    let interpreter = Interpreter::new(version).map_err(|error| format!("ERR {error}"))?;

    let own_deadline = Instant::now() + context.view.time_limits().transaction / TIME_DIVISOR;
    let deadline = own_deadline.min(context.deadline.at);
    let quota = ScriptQuota { deadline, heap_bytes, is_on_thread: true };

    let evaluated = match interpreter.evaluate_library(&library.sha, &library.bytecode, quota) {
        Ok(evaluated) => evaluated,
        Err(ScriptInterruption::Failed(error)) => {
            let is_too_slow = error.is_timeout() && deadline == own_deadline;
            return Err(if is_too_slow { TOO_SLOW } else { error });
        }
        // The other interruptions occur only on an async worker.
        Err(_) => return Err(TOO_MUCH_MEMORY),
    };

    let functions = evaluated.registrations.describe(LIBRARIES_BYTES_MAX);
    functions.map_err(|error| format!("ERR {error}"))?.ok_or_else(libraries_too_large)
}

pub(crate) fn libraries_too_large() -> CommandError {
    let message = format!(
        "ERR all libraries together must not exceed {LIBRARIES_BYTES_MAX} bytes; remove unused \
         ones with FUNCTION DELETE"
    );
    CommandError::over_limit("size of all libraries", message)
}
