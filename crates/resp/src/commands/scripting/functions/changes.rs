//! `FUNCTION LOAD`, `IMPORT`, `DELETE` and `FLUSH`, which change the stored libraries.

use bytes::Bytes;
use foldhash::HashSet;
use kvstore_service::{DeletionAudit, FunctionLibraries, Permission};
use kvstore_structures::FunctionLibrary;

use crate::{
    commands::keys::flush::is_flush_mode,
    error::{CommandError, display_bytes},
    handler::{
        arguments::keyword,
        command::{CommandContext, CommandResult},
    },
    limits::{LIBRARIES_BYTES_MAX, LIBRARY_BYTES_MAX},
    lua,
    protocol::reply::Reply,
};

pub(super) fn load(
    context: &mut CommandContext<'_>,
    options: &[Bytes],
    code: &[u8],
) -> CommandResult {
    if let Some(unknown) = options.iter().find(|option| keyword(option) != "replace") {
        return Err(format!("ERR Unknown option given: {}", display_bytes(unknown)).into());
    }
    let may_replace = !options.is_empty();
    let code = checked_code(code)?;

    let stored = context.view.libraries_for_update()?;
    let name = lua::library_name(code.as_bytes())?;

    if let Some(existing) = stored.libraries.iter().find(|library| library.name == name) {
        if !may_replace {
            return Err(format!("ERR Library '{name}' already exists").into());
        }
        // Workers load their library at every start, so this needs no permission and no disk space.
        if existing.code == code {
            return Ok(Reply::bulk(name));
        }
    }
    check_may_change(context, "FUNCTION LOAD of a new or changed library")?;

    let library = evaluate(context, &name, code)?;
    replace(context, "function load", stored, vec![library])?;
    Ok(Reply::bulk(name))
}

/// Like `FUNCTION LOAD REPLACE` for several libraries, but stores all of them or none. Separate
/// loads would fail if a function has moved from one of these libraries to another.
pub(super) fn import(context: &mut CommandContext<'_>, codes: &[Bytes]) -> CommandResult {
    let stored = context.view.libraries_for_update()?;

    let mut changed: Vec<FunctionLibrary> = Vec::new();
    for code in codes {
        context.check_deadline()?;
        let code = checked_code(code)?;
        let name = lua::library_name(code.as_bytes())?;

        // The last code for each name counts.
        changed.retain(|earlier| earlier.name != name);
        if !stored.libraries.iter().any(|existing| existing.code == code) {
            check_may_change(context, "FUNCTION IMPORT of a new or changed library")?;
            changed.push(evaluate(context, &name, code)?);
        }
    }

    if !changed.is_empty() {
        replace(context, "function import", stored, changed)?;
    }
    Ok(Reply::OK)
}

/// Runs a library's top level to learn which functions it registers.
fn evaluate(
    context: &mut CommandContext<'_>,
    name: &str,
    code: &str,
) -> Result<FunctionLibrary, CommandError> {
    let compiled = lua::compile_library(code)?;

    Ok(FunctionLibrary {
        name: name.to_owned(),
        code: code.to_owned(),
        functions: lua::registered_functions(context, &compiled)?,
    })
}

/// Stores new libraries in place of those with the same names.
fn replace(
    context: &mut CommandContext<'_>,
    command: &'static str,
    mut stored: FunctionLibraries,
    new_libraries: Vec<FunctionLibrary>,
) -> Result<(), CommandError> {
    let names: HashSet<String> = new_libraries.iter().map(|library| library.name.clone()).collect();
    stored.libraries.retain(|old| !names.contains(&old.name));

    for library in new_libraries {
        context.check_deadline()?;
        check_function_names(&library, &stored)?;
        stored.libraries.push(library);
    }
    if stored.stored_bytes() > LIBRARIES_BYTES_MAX {
        return Err(lua::libraries_too_large());
    }

    write(context, &stored)?;
    context.state.effects.record_addition();

    for library in stored.libraries.into_iter().filter(|library| names.contains(&library.name)) {
        audit(context, command, Some(library.name));
    }
    Ok(())
}

pub(super) fn delete(context: &mut CommandContext<'_>, name: &[u8]) -> CommandResult {
    check_may_change(context, "FUNCTION DELETE")?;

    let mut stored = context.view.libraries_for_update()?;
    let index = stored.libraries.iter().position(|library| library.name.as_bytes() == name);
    let index = index.ok_or(CommandError::text("ERR Library not found"))?;
    let deleted = stored.libraries.remove(index);

    write(context, &stored)?;
    audit(context, "function delete", Some(deleted.name));
    Ok(Reply::OK)
}

pub(super) fn flush(
    context: &mut CommandContext<'_>,
    subcommand: &[u8],
    mode: &[Bytes],
) -> CommandResult {
    if mode.len() > 1 {
        return Err(format!(
            "ERR unknown subcommand or wrong number of arguments for '{}'. Try FUNCTION HELP.",
            display_bytes(subcommand)
        )
        .into());
    }
    if !is_flush_mode(mode) {
        return Err(CommandError::text("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"));
    }
    check_may_change(context, "FUNCTION FLUSH")?;

    // The old libraries are not read, so this also removes a corrupt entry.
    write(context, &FunctionLibraries::default())?;
    audit(context, "function flush", None);
    Ok(Reply::OK)
}

/// Returns the code as text, because exports and imports carry it as a JSON string.
fn checked_code(code: &[u8]) -> Result<&str, CommandError> {
    if code.len() > LIBRARY_BYTES_MAX {
        let message = format!("ERR a library must not exceed {LIBRARY_BYTES_MAX} bytes");
        return Err(CommandError::over_limit("library size", message));
    }

    str::from_utf8(code).map_err(|_| {
        CommandError::text(
            "ERR a library must be valid UTF-8; write other bytes as Lua escapes, such as \\255",
        )
    })
}

/// A function runs with the permissions of its caller, so whoever writes a library can use the
/// access of every token that calls it.
fn check_may_change(context: &CommandContext<'_>, action: &str) -> Result<(), CommandError> {
    let caller = context.view.caller();
    // The empty prefix covers all keys.
    let covers_all_keys =
        |permission| caller.prefixes(permission).is_ok_and(|prefixes| prefixes.contains(&""));

    let is_admin = caller.check(Permission::Admin).is_ok();
    if is_admin || (covers_all_keys(Permission::Read) && covers_all_keys(Permission::Write)) {
        return Ok(());
    }

    Err(format!(
        "NOPERM {action} requires a token with the admin permission, or with the read and write \
         permissions for all keys"
    )
    .into())
}

/// Checks that a library has functions, and that no other library uses their names.
fn check_function_names(
    library: &FunctionLibrary,
    others: &FunctionLibraries,
) -> Result<(), CommandError> {
    if library.functions.is_empty() {
        return Err(CommandError::text("ERR No functions registered"));
    }

    let other_functions = others.libraries.iter().flat_map(|other| &other.functions);
    let taken: HashSet<String> =
        other_functions.map(|function| function.name.to_ascii_lowercase()).collect();

    for function in &library.functions {
        if taken.contains(&function.name.to_ascii_lowercase()) {
            return Err(format!("ERR Function {} already exists", function.name).into());
        }
    }
    Ok(())
}

fn write(
    context: &mut CommandContext<'_>,
    libraries: &FunctionLibraries,
) -> Result<(), CommandError> {
    context.view.write_libraries(libraries)?;
    // A command of the kind `Script` is not counted as a write by itself.
    context.state.effects.count_write();
    Ok(())
}

/// Logs a change once it has been committed, because a library outlives its author's token.
fn audit(context: &mut CommandContext<'_>, command: &'static str, library: Option<String>) {
    let caller = context.view.caller();
    let audit = DeletionAudit::of_library(caller, context.client.peer, command, library);
    context.state.effects.add_audit(audit);
}
