//! Validates subcommands. Like commands, they are checked before they are queued in a transaction.

use super::arguments::{arity_allows, keyword};
use crate::{
    error::{CommandError, SYNTAX},
    protocol::reply::Reply,
};

/// The number of arguments that the names of a command and its subcommand occupy.
const NAME_COUNT: usize = 2;
/// Every command with subcommands also has `HELP`, which takes no further arguments.
const HELP: (&str, i8) = ("help", 2);

#[derive(Debug)]
pub(crate) struct Subcommands {
    pub(crate) command: &'static str,
    /// As in Redis, an arity includes both the command name and the subcommand name.
    pub(crate) arities: &'static [(&'static str, i8)],
}

impl Subcommands {
    /// Validates the subcommand name and the number of arguments.
    pub(crate) fn check(
        &self,
        subcommand: &[u8],
        argument_count: usize,
    ) -> Result<(), CommandError> {
        // A command without a subcommand is judged by its own arity.
        if argument_count < NAME_COUNT {
            return Ok(());
        }

        let command = self.command;
        let name = keyword(subcommand);
        match self.arities.iter().chain([&HELP]).find(|(known, _)| *known == name) {
            Some((_, arity)) if arity_allows(*arity, argument_count) => Ok(()),
            Some(_) => Err(CommandError::arity(&format!("{command}|{name}"))),
            None => Err(CommandError::unknown_subcommand(&command.to_uppercase(), subcommand)),
        }
    }

    pub(crate) fn contains(&self, subcommand: &[u8]) -> bool {
        let mut names = self.arities.iter().map(|(name, _)| *name).chain(["help"]);
        names.any(|name| subcommand.eq_ignore_ascii_case(name.as_bytes()))
    }

    /// Returns whether `subcommand` is known but does not accept this number of arguments.
    pub(crate) fn has_wrong_arity(&self, subcommand: &[u8], argument_count: usize) -> bool {
        self.arities.iter().any(|(name, arity)| {
            subcommand.eq_ignore_ascii_case(name.as_bytes())
                && !arity_allows(*arity, argument_count)
        })
    }

    /// Handles a subcommand that the command's handler did not match, by replying to `HELP` or
    /// returning an error. Here, `argument_count` excludes the two names.
    pub(crate) fn other(
        &self,
        subcommand: &[u8],
        argument_count: usize,
    ) -> Result<Reply, CommandError> {
        self.check(subcommand, NAME_COUNT + argument_count)?;
        if keyword(subcommand) != "help" {
            return Err(SYNTAX);
        }

        let heading =
            format!("{} <subcommand> [<arg> ...]. Subcommands are:", self.command.to_uppercase());
        let lines =
            [heading].into_iter().chain(self.arities.iter().map(|(name, _)| name.to_uppercase()));
        Ok(Reply::Array(lines.map(|line| Reply::Status(line.into())).collect()))
    }
}
