//! `kvstore compact`: asks a running server to reclaim disk space, and shows the progress.

use std::{io::Write as _, time::Duration};

use anyhow::{Context as _, bail};
use clap::Args;
use indicatif::HumanBytes;
use kvstore_client::{Client, Compaction};
use kvstore_transfer::{ProgressAmount, ProgressTotal, ProgressUnit};
use serde_json::json;

use crate::{
    client_args::{hints::explain, server::ServerArgs},
    exit::Exit,
    terminal::{
        output::{self, OutputArgs},
        progress::{ProgressMode, TerminalProgress},
        streams,
    },
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The server measures its data directory once per second, so the health response shows a change
/// within this time.
const MEASUREMENT_DELAY: Duration = Duration::from_millis(1_500);

/// Reclaim the disk space of deleted and expired data
///
/// The server does this automatically once there is enough to reclaim. This command starts at once
/// and also reclaims smaller amounts. The server keeps serving requests, and it continues if you
/// interrupt the command. In a cluster, run the command for each node, starting with the leader.
#[derive(Debug, Args)]
pub(super) struct CompactCommand {
    /// How to report progress
    #[arg(long, value_enum, default_value_t = ProgressMode::Auto)]
    progress: ProgressMode,

    #[command(flatten)]
    server: ServerArgs,

    #[command(flatten)]
    output: OutputArgs,
}

impl CompactCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let client = self.server.client()?;
        let started = client.start_compaction().await.map_err(explain)?;
        let before = used_bytes(&client).await?;

        let ended = self.wait_with_progress(&client, started).await?;
        if let Some(problem) = ended.problem {
            bail!("{problem}");
        }
        // The remaining state is "none", which means that the node knows of no such request.
        if ended.state != "done" {
            bail!(
                "the server restarted, or another node responded; run the command again with the \
                 --url of one node"
            );
        }

        tokio::time::sleep(MEASUREMENT_DELAY).await;
        let after = used_bytes(&client).await?;

        if self.output.is_json() {
            output::print_json_line(
                &json!({"disk_used_bytes_before": before, "disk_used_bytes": after}),
            )?;
        } else {
            let before = HumanBytes(before);
            let after = HumanBytes(after);
            writeln!(
                streams::stdout(),
                "the data directory went from {before} to {after}, including the log"
            )?;
        }
        Ok(Exit::Ok)
    }

    /// Polls the compaction until it is no longer running, and returns its last state.
    async fn wait_with_progress(
        &self,
        client: &Client,
        mut compaction: Compaction,
    ) -> anyhow::Result<Compaction> {
        let mut done = ProgressAmount::default();
        let mut progress =
            TerminalProgress::start(self.progress, ProgressUnit::BytesOnly, ProgressTotal::Unknown);

        while compaction.state == "running" {
            tokio::time::sleep(POLL_INTERVAL).await;
            compaction = client.compaction().await.map_err(explain)?;

            let is_total_known = compaction.total_bytes > 0;
            if is_total_known {
                progress.set_total(ProgressTotal::Bytes(compaction.total_bytes));
            }
            done.bytes = compaction.done_bytes;
            progress.update(done);
        }

        progress.end(done);
        Ok(compaction)
    }
}

async fn used_bytes(client: &Client) -> anyhow::Result<u64> {
    let health = client.health().await.map_err(explain)?.document;
    let bytes = health.pointer("/storage/disk_used_bytes").and_then(serde_json::Value::as_u64);
    bytes.context("the server does not report the size of its data directory")
}
