//! `kvstore slowlog`: lists a node's latest slow requests.

use std::{io::Write, time::Duration};

use clap::Args;
use kvstore_client::SlowLogEntry;
use kvstore_text::escape;

use crate::{
    client_args::{hints::explain, server::ServerArgs},
    exit::Exit,
    terminal::{
        escapes::show_binary,
        output::{self, OutputArgs},
        streams,
    },
};

/// List a node's latest slow requests of both protocols, newest first
///
/// The token needs the admin permission. The server's `--slow-log-ms` sets the threshold.
#[derive(Debug, Args)]
pub(super) struct SlowLogCommand {
    #[command(flatten)]
    output_args: OutputArgs,

    #[command(flatten)]
    server: ServerArgs,
}

impl SlowLogCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let log = self.server.client()?.slow_log().await.map_err(explain)?;

        if self.output_args.is_json() {
            output::print_json_line(&log)?;
        } else if log.entries.is_empty() {
            let threshold = Duration::from_micros(log.threshold_micros);
            writeln!(
                streams::stdout(),
                "this node has logged no request that took {threshold:?} or longer"
            )?;
        } else {
            output::print_rows(
                ["TIME", "DURATION", "OPERATION", "KEY", "CLIENT", "NAME", "TOKEN"],
                log.entries.into_iter().map(row),
            )?;
        }
        Ok(Exit::Ok)
    }
}

fn row(entry: SlowLogEntry) -> [String; 7] {
    // An entry can cover several pipelined commands, of which `operation` names only one.
    let other_commands = entry.commands.saturating_sub(1);
    let others =
        if other_commands > 0 { format!(" and {other_commands} more") } else { String::new() };

    let cells = [
        entry.time,
        format!("{:.1?}", Duration::from_micros(entry.duration_micros)),
        format!("{} {}{others}", entry.protocol, entry.operation),
        entry.key.unwrap_or_default(),
        entry.client.unwrap_or_default(),
        entry.client_name.unwrap_or_default(),
        entry.token,
    ];
    cells.map(|cell| show_binary(escape(cell.as_bytes())))
}
