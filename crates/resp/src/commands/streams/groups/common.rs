//! Helpers that the commands for consumer groups share.

use kvstore_structures::{Collection, ConsumerGroup};

use crate::{
    error::{CommandError, display_bytes},
    handler::command::CommandContext,
};

/// Returns the current time in Unix milliseconds.
pub(super) const fn now(context: &CommandContext<'_>) -> u64 {
    context.now_ms().unsigned_abs()
}

/// Returns a group. A missing key and a missing group get the same error, which ends with `suffix`.
pub(super) fn find_group(
    context: &mut CommandContext<'_>,
    stream: &mut Collection,
    [key, name]: [&[u8]; 2],
    suffix: &str,
) -> Result<ConsumerGroup, CommandError> {
    stream.groups(context.view).group(name)?.ok_or_else(|| {
        let key = display_bytes(key);
        let name = display_bytes(name);
        format!("NOGROUP No such key '{key}' or consumer group '{name}'{suffix}").into()
    })
}

pub(super) fn no_such_group(key: &[u8], name: &[u8]) -> CommandError {
    let key = display_bytes(key);
    let name = display_bytes(name);
    format!("NOGROUP No such consumer group '{name}' for key name '{key}'").into()
}

pub(super) fn subcommand_syntax(command: &str, subcommand: &[u8]) -> CommandError {
    let name = display_bytes(subcommand);
    format!("ERR unknown subcommand or wrong number of arguments for '{name}'. Try {command} HELP.")
        .into()
}
