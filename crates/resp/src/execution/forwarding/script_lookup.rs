//! Finds the cached scripts of a transaction, so that a follower can send their sources to a leader
//! that does not know their digests.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::{
    commands::COMMAND_TABLE,
    execution::operation::{Operation, Operations},
    handler::call::CommandCall,
    limits::SCRIPT_BYTES_MAX,
    lua::sha1_hex,
    node::script_cache::{CompiledScript, ScriptCache},
};

/// The number of hexadecimal digits in the digest of a script.
const SHA1_HEX_DIGITS: usize = 40;

/// Returns whether a call names a script by a digest that this node does not know.
pub(super) fn lacks_script_of(scripts: &Mutex<ScriptCache>, call: &CommandCall) -> bool {
    call.spec.options.with_source.is_some() && script_of(scripts, call).is_none()
}

/// Returns the cached script of an `EVAL` or `EVALSHA`.
pub(super) fn script_of(
    scripts: &Mutex<ScriptCache>,
    call: &CommandCall,
) -> Option<Arc<CompiledScript>> {
    let script = call.arguments.first()?;
    // Only commands such as `EVALSHA` have a counterpart that takes the source.
    let is_digest = call.spec.options.with_source.is_some();
    let sha = if is_digest {
        let digest = cut_after_excess_byte(script, SHA1_HEX_DIGITS);
        std::str::from_utf8(digest).ok()?.to_ascii_lowercase()
    } else {
        sha1_hex(cut_after_excess_byte(script, SCRIPT_BYTES_MAX))
    };
    scripts.lock().get(&sha)
}

/// Turns each `EVALSHA` into an `EVAL`. Returns `None` if this node lacks one of the scripts.
pub(super) fn with_sources(
    scripts: &Mutex<ScriptCache>,
    operations: &[Operation],
) -> Option<Operations> {
    let mut operations = operations.to_vec();
    let calls = operations.iter_mut().flat_map(|operation| match operation {
        Operation::Command(call) => std::slice::from_mut(call),
        Operation::Exec(calls, _) => calls,
    });

    for call in calls {
        if let Some(name) = call.spec.options.with_source {
            *call.arguments.first_mut()? = script_of(scripts, call)?.source.clone();
            let (_, spec) = COMMAND_TABLE.find(name.as_bytes())?;
            call.spec = spec;
        }
    }

    Some(Operations::new(operations))
}

/// Bounds the work for an argument that is too long. One excess byte is kept, so that the shortened
/// argument cannot match a valid script or digest.
fn cut_after_excess_byte(argument: &[u8], bytes_max: usize) -> &[u8] {
    argument.get(..=bytes_max).unwrap_or(argument)
}
