//! Redis functions. `call.rs` runs them, `changes.rs` adds and removes their libraries, and
//! `listing.rs` reports on them.
//!
//! Libraries are stored, unlike scripts. The commands are refused until field TTLs are enabled,
//! because that step also proves that every node can run a stored library.

mod call;
mod changes;
mod listing;

use bytes::Bytes;
use kvstore_service::Permission;

pub(crate) use self::call::{fcall, fcall_ro};
use super::eval::check_permission;
use crate::handler::{
    arguments::{keyword, split},
    command::{CommandContext, CommandResult},
    subcommands::Subcommands,
};

pub(crate) const FUNCTION: Subcommands = Subcommands {
    command: "function",
    arities: &[
        ("load", -3),
        ("import", -3),
        ("delete", 3),
        ("flush", -2),
        ("list", -2),
        ("stats", 2),
    ],
};

pub(crate) fn function(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    // An administrator manages libraries even without access to any key.
    if !context.view.caller().has(Permission::Admin) {
        check_permission(context)?;
    }

    let ([subcommand], arguments) = split(arguments)?;
    match (keyword(subcommand).as_str(), arguments) {
        ("load", [options @ .., code]) => changes::load(context, options, code),
        ("import", [_, ..]) => changes::import(context, arguments),
        ("delete", [name]) => changes::delete(context, name),
        ("flush", mode) => changes::flush(context, subcommand, mode),
        ("list", options) => listing::list(context, options),
        ("stats", []) => listing::stats(context),
        // `other` replies to `HELP`, and rejects an unknown subcommand or a wrong arity.
        _ => FUNCTION.other(subcommand, arguments.len()),
    }
}
