//! The table of subcommands. They are checked before a command is queued, as commands are.

use crate::{
    command::{Answer, takes, word},
    error::Failure,
    reply::Reply,
};

/// A command's subcommands, each with its arity as in Redis: both names count.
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
        "pubsub" => &[("channels", -2), ("numsub", -2), ("numpat", 2)],
        "script" => &[("load", 3), ("exists", -3), ("flush", -2)],
        _ => &[],
    }
}

/// Checks the second word of a command with so many words, where that is a subcommand.
pub(crate) fn check_subcommand(command: &str, second: &[u8], words: usize) -> Result<(), Failure> {
    let known = subcommands(command);
    if known.is_empty() || words < 2 {
        return Ok(());
    }
    let name = word(second);
    match known.iter().chain([&("help", 2)]).find(|(known, _)| *known == name) {
        Some((_, arity)) if takes(*arity, words) => Ok(()),
        Some(_) => Err(Failure::arity(&format!("{command}|{name}"))),
        None => Err(Failure::unknown_subcommand(&command.to_uppercase(), second)),
    }
}

/// Whether the second word is a known subcommand that does not accept this many words.
pub(crate) fn has_wrong_arity(command: &str, second: &[u8], words: usize) -> bool {
    subcommands(command)
        .iter()
        .any(|(name, arity)| second.eq_ignore_ascii_case(name.as_bytes()) && !takes(*arity, words))
}

/// HELP, or the error for what a command's handler does not take.
pub(super) fn other_subcommand(command: &str, subcommand: &[u8], arguments: usize) -> Answer {
    check_subcommand(command, subcommand, arguments + 2)?;
    if word(subcommand) != "help" {
        return Err(crate::error::SYNTAX);
    }
    let head = format!("{} <subcommand> [<arg> ...]. Subcommands are:", command.to_uppercase());
    let lines =
        [head].into_iter().chain(subcommands(command).iter().map(|(name, _)| name.to_uppercase()));
    Ok(Reply::Array(lines.map(|line| Reply::Status(line.into())).collect()))
}
