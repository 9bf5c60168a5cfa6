//! `kvstore usage`: scans the keys page by page, and shows the largest folders and keys. A folder
//! is a key prefix that ends with a delimiter, such as `user:`.

mod sum;
mod tables;

use std::io::Write;

use clap::Args;
use kvstore_client::{Client, UsagePage};
use kvstore_transfer::{ProgressAmount, ProgressTotal, ProgressUnit};

use self::{
    sum::{add_page, keep_largest},
    tables::{print_folders, print_rankings},
};
use super::key_args::KeySyntaxArgs;
use crate::{
    client_args::{hints::explain, server::ServerArgs},
    exit::Exit,
    serve::shutdown::ShutdownSignals,
    terminal::{
        output::{self, OutputArgs},
        progress::{ProgressMode, TerminalProgress},
        streams,
    },
};

/// Show which folders and keys use the most space
///
/// Sizes cover keys and their values or elements, before compression. Keys that the token may not
/// read are left out. Ctrl-C stops the scan, prints the result so far and exits with 130.
#[derive(Debug, Args)]
pub(super) struct UsageCommand {
    /// Measure only keys with this prefix, and show the folders inside it
    #[arg(long, short, value_name = "PREFIX")]
    prefix: Option<String>,

    /// Text that ends a folder's name [default: both `:` and `/`]
    #[arg(long, value_name = "TEXT")]
    delimiter: Option<String>,

    /// Number of folders to show
    #[arg(long, value_name = "N", default_value = "20")]
    limit: usize,

    /// How to report progress on stderr
    #[arg(long, value_name = "FORMAT", default_value = "auto")]
    progress: ProgressMode,

    #[command(flatten)]
    syntax: KeySyntaxArgs,

    #[command(flatten)]
    output_args: OutputArgs,

    #[command(flatten)]
    server: ServerArgs,
}

impl UsageCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let argument = self.prefix.as_deref().unwrap_or_default();
        let client = self.server.client()?;
        let prefix = self.syntax.text(argument)?;
        let mut signals = ShutdownSignals::register()?;

        let (mut sum, exit) = self.scan(&client, &prefix, &mut signals).await?;
        keep_largest(&mut sum.folders, self.limit, |folder| folder.totals.bytes);

        if self.output_args.is_json() {
            output::print_json_line(&sum)?;
        } else {
            print_folders(&sum)?;
            print_rankings(&sum)?;
        }

        if matches!(exit, Exit::Interrupted) {
            writeln!(
                streams::stderr(),
                "warning: the scan was stopped, so the result is incomplete"
            )?;
        } else if sum.totals.keys == 0 {
            self.syntax.explain_no_match(argument)?;
        }
        Ok(exit)
    }

    /// Adds up the pages until the last one has been read or a signal arrives.
    async fn scan(
        &self,
        client: &Client,
        prefix: &str,
        signals: &mut ShutdownSignals,
    ) -> anyhow::Result<(UsagePage, Exit)> {
        let mut sum = UsagePage::default();
        let mut done = ProgressAmount::default();
        let mut progress =
            TerminalProgress::start(self.progress, ProgressUnit::Entries, ProgressTotal::Unknown);

        let exit = loop {
            let request =
                client.usage(prefix, self.delimiter.as_deref(), sum.next_cursor.as_deref());
            let page = tokio::select! {
                response = request => response.map_err(explain)?,
                _ = signals.next() => break Exit::Interrupted,
            };

            add_page(&mut sum, page, self.limit);
            done = ProgressAmount { entries: sum.totals.keys, bytes: sum.totals.bytes };
            progress.update(done);
            if sum.next_cursor.is_none() {
                break Exit::Ok;
            }
        };

        progress.end(done);
        Ok((sum, exit))
    }
}
