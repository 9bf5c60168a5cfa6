//! The options of `kvstore import` that concern the destination of a Redis server or dump.

use clap::Args;

#[derive(Debug, Args)]
pub(super) struct RedisArgs {
    /// Keep the keys in kvstore that a Redis server or dump lacks
    ///
    /// Without this flag, the import exits with code 2 before it stores anything if the selected
    /// databases have such keys, because they may remain from an earlier import. `--prefix` and
    /// `--match` narrow that check.
    #[arg(long, help_heading = "Input options")]
    pub(super) keep_extra_keys: bool,
}
