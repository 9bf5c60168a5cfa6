//! The subcommand table. Like commands, subcommands are validated before they are queued in a
//! transaction.

use crate::{
    error::CommandError,
    handler::command::{CommandResult, arity_allows, keyword},
    protocol::reply::Reply,
};

/// Returns a command's subcommands and their arities. As in Redis, the arity includes both the
/// command name and the subcommand name.
fn subcommands(command: &str) -> &'static [(&'static str, i8)] {
    match command {
        "client" => &[
            ("id", 2),
            ("info", 2),
            ("list", -2),
            ("getname", 2),
            ("setname", 3),
            ("setinfo", 4),
            ("reply", 3),
            ("no-evict", 3),
            ("no-touch", 3),
        ],
        "command" => &[("count", 2), ("info", -2), ("list", -2), ("getkeys", -3)],
        "config" => &[("get", -3)],
        "memory" => &[("usage", -3)],
        "pubsub" => &[
            ("channels", -2),
            ("numsub", -2),
            ("numpat", 2),
            ("shardchannels", -2),
            ("shardnumsub", -2),
        ],
        "script" => &[("load", 3), ("exists", -3), ("flush", -2)],
        _ => &[],
    }
}

/// Validates the subcommand name and the number of arguments, if the command has subcommands.
pub(crate) fn check_subcommand(
    command: &str,
    subcommand: &[u8],
    argument_count: usize,
) -> Result<(), CommandError> {
    let known = subcommands(command);
    if known.is_empty() || argument_count < 2 {
        return Ok(());
    }
    let name = keyword(subcommand);
    match known.iter().chain([&("help", 2)]).find(|(known, _)| *known == name) {
        Some((_, arity)) if arity_allows(*arity, argument_count) => Ok(()),
        Some(_) => Err(CommandError::arity(&format!("{command}|{name}"))),
        None => Err(CommandError::unknown_subcommand(&command.to_uppercase(), subcommand)),
    }
}

/// Returns whether `subcommand` is known but does not accept this number of arguments.
pub(crate) fn has_wrong_arity(command: &str, subcommand: &[u8], argument_count: usize) -> bool {
    subcommands(command).iter().any(|(name, arity)| {
        subcommand.eq_ignore_ascii_case(name.as_bytes()) && !arity_allows(*arity, argument_count)
    })
}

/// Handles a subcommand that the command's handler did not match, by replying to `HELP` or
/// returning an error.
pub(super) fn other_subcommand(
    command: &str,
    subcommand: &[u8],
    argument_count: usize,
) -> CommandResult {
    check_subcommand(command, subcommand, argument_count + 2)?;
    if keyword(subcommand) != "help" {
        return Err(crate::error::SYNTAX);
    }
    let heading = format!("{} <subcommand> [<arg> ...]. Subcommands are:", command.to_uppercase());
    let lines = [heading]
        .into_iter()
        .chain(subcommands(command).iter().map(|(name, _)| name.to_uppercase()));
    Ok(Reply::Array(lines.map(|line| Reply::Status(line.into())).collect()))
}
