//! `kvstore incr`: atomically adds to an integer and prints the result.

use std::io::Write;

use clap::Args;
use kvstore_text::escape;
use kvstore_types::{Edit, Expiry, Ttl};

use super::{patch::PatchArgs, put::parse_ttl};
use crate::{
    exit::Exit,
    terminal::{output, streams},
};

/// Add to an integer and print the result
///
/// A missing key counts as 0. The key keeps its expiration unless you pass `--ttl`.
#[derive(Debug, Args)]
pub(super) struct IncrCommand {
    /// Key of the counter
    key: String,

    /// Amount to add, which may be negative
    #[arg(default_value_t = 1, allow_negative_numbers = true)]
    amount: i64,

    /// New TTL, such as 90 (seconds), 5m, 12h or 30d
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl)]
    ttl: Option<Ttl>,

    /// TTL that is set only if the command creates the key
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl, conflicts_with = "ttl")]
    initial_ttl: Option<Ttl>,

    #[command(flatten)]
    request: PatchArgs,
}

impl IncrCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let edit = match self.initial_ttl {
            Some(initial_ttl) => Edit::IncrementFor { by: self.amount, initial_ttl },
            None => Edit::Increment(self.amount),
        };
        let expiry = self.ttl.map_or(Expiry::Keep, |ttl| Expiry::Set(Some(ttl)));
        let entry = self.request.send(&self.key, &edit, expiry).await?;

        if self.request.output_args.is_json() {
            output::print_json_line(&entry)?;
        } else {
            writeln!(streams::stdout(), "{}", escape(entry.value.as_deref().unwrap_or_default()))?;
        }
        Ok(Exit::Ok)
    }
}
