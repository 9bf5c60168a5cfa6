//! `kvstore count`: counts the keys in a range, one page at a time.

use std::io::Write;

use clap::Args;

use super::key_args::KeyRangeArgs;
use crate::{
    client_args::{hints::explain, server::ServerArgs},
    exit::Exit,
    terminal::{
        output::{self, OutputArgs},
        streams,
    },
};

/// Count keys
///
/// The server scans the range page by page, so keys that are created or deleted during the scan may
/// or may not be counted.
#[derive(Debug, Args)]
pub(super) struct CountCommand {
    #[command(flatten)]
    range: KeyRangeArgs,

    #[command(flatten)]
    output_args: OutputArgs,

    #[command(flatten)]
    server: ServerArgs,
}

impl CountCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let query = self.range.query()?;
        let mut pages = self.server.client()?.pages(&query);
        let mut total = 0;
        while let Some(count) = pages.count_next().await.map_err(explain)? {
            total += count;
        }

        if self.output_args.is_json() {
            output::print_json_line(&serde_json::json!({ "count": total }))?;
        } else {
            writeln!(streams::stdout(), "{total}")?;
        }
        if total == 0 && !self.output_args.is_json() {
            self.range.explain_no_match()?;
        }
        Ok(Exit::Ok)
    }
}
