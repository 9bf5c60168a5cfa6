//! Validates subcommands. Like commands, they are checked before they are queued in a transaction.

use super::arguments::{arity_allows, keyword};
use crate::{
    error::{CommandError, SYNTAX},
    protocol::reply::Reply,
};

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
        if argument_count < 2 {
            return Ok(());
        }

        let command = self.command;
        let name = keyword(subcommand);
        match self.arities.iter().chain([&("help", 2)]).find(|(known, _)| *known == name) {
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
    /// returning an error.
    pub(crate) fn other(
        &self,
        subcommand: &[u8],
        argument_count: usize,
    ) -> Result<Reply, CommandError> {
        self.check(subcommand, argument_count + 2)?;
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
