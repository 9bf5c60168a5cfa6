//! Compiles the source code of a script, after checking its size and its shebang line.

use std::sync::Arc;

use bytes::Bytes;

use super::{builtins::compiler_for, interpreter::sha1_hex, source::to_luau};
use crate::{
    error::{CommandError, display_bytes},
    limits::SCRIPT_BYTES_MAX,
    node::{
        function_cache::CompiledLibrary,
        script_cache::{CompiledScript, RunHints},
    },
};

/// The stack size for Luau's compiler, which recurses once per nesting level of the source, up to
/// its own limit.
const COMPILER_STACK_BYTES: usize = 64 << 20;

/// Compiles a client's source code. Bytecode is never accepted from a client, because Luau does not
/// validate it.
pub(crate) fn compile(source: &[u8]) -> Result<Arc<CompiledScript>, CommandError> {
    if source.len() > SCRIPT_BYTES_MAX {
        let message = format!("ERR script must not exceed {SCRIPT_BYTES_MAX} bytes");
        return Err(CommandError::over_limit("script size", message));
    }

    let (shebang, body) = split_shebang(source);
    let is_read_only = has_no_writes_flag(shebang)?;
    let bytecode = compile_on_large_stack(body, "script (new function): user_script")?;

    Ok(Arc::new(CompiledScript {
        sha: sha1_hex(source),
        source: Bytes::copy_from_slice(source),
        bytecode: bytecode.into(),
        is_read_only,
        hints: RunHints::default(),
    }))
}

/// Compiles a function library whose size and first line have been checked.
pub(crate) fn compile_library(code: &str) -> Result<CompiledLibrary, CommandError> {
    let (_, body) = split_shebang(code.as_bytes());
    let bytecode = compile_on_large_stack(body, "function: user_function")?;
    Ok(CompiledLibrary { sha: sha1_hex(code.as_bytes()), bytecode: bytecode.into() })
}

/// Splits a script into its shebang line, which is empty if there is none, and its body.
fn split_shebang(source: &[u8]) -> (&[u8], &[u8]) {
    if !source.starts_with(b"#!") {
        return (&[], source);
    }
    source.split_at(memchr::memchr(b'\n', source).unwrap_or(source.len()))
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

/// `subject` names the code in the message for a syntax error.
fn compile_on_large_stack(body: &[u8], subject: &str) -> Result<Vec<u8>, CommandError> {
    let source = to_luau(body);
    let compiled = std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(COMPILER_STACK_BYTES);
        let handle = thread
            .spawn_scoped(scope, || compiler_for(&source).compile(&source).map_err(error_text));
        handle.ok()?.join().ok()
    });

    let compiled =
        compiled.ok_or(CommandError::Limit("cannot start a thread to compile the script"))?;
    compiled.map_err(|message| format!("ERR Error compiling {subject}:{message}").into())
}

fn error_text(error: mlua::Error) -> String {
    if let mlua::Error::SyntaxError { message, .. } = error { message } else { error.to_string() }
}
