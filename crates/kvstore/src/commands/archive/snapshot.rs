//! `kvstore archive snapshot`: asks a running server for a snapshot and waits until it is in the
//! archive.

use std::{
    io::Write as _,
    time::{Duration, Instant},
};

use anyhow::bail;
use clap::Args;
use kvstore_client::Client;
use serde::Deserialize;
use serde_json::json;

use crate::{
    client_args::{hints::explain, server::ServerArgs},
    exit::Exit,
    terminal::{
        output::{self, OutputArgs},
        streams,
    },
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The problems that prevent a snapshot from completing.
const BLOCKING_PROBLEMS: [&str; 2] = ["snapshot", "upload"];

/// Take a snapshot now and wait until it is in the archive
///
/// The snapshot contains every write acknowledged before the command started. If uploads keep
/// failing for `--timeout` seconds, the command fails, but the server continues to retry. In a
/// cluster, set `--url` to the leader.
#[derive(Debug, Args)]
pub(super) struct ArchiveSnapshotCommand {
    #[command(flatten)]
    server: ServerArgs,

    #[command(flatten)]
    output: OutputArgs,
}

/// The fields of `archive` in the health response that this command needs.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ArchiveSnapshotHealth {
    last_snapshot_at: Option<String>,
    snapshot_requested: bool,
    problem: Option<String>,
    problem_kinds: Vec<String>,
}

impl ArchiveSnapshotHealth {
    fn is_blocked(&self) -> bool {
        self.problem_kinds.iter().any(|kind| BLOCKING_PROBLEMS.contains(&kind.as_str()))
    }
}

impl ArchiveSnapshotCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let client = self.server.client()?;
        let previous_snapshot_at = archive_health(&client).await?.last_snapshot_at;

        client.request_archive_snapshot().await.map_err(explain)?;
        let health = self.wait_for_snapshot(&client).await?;

        // The request is also no longer pending if the server has forgotten it, so only a new
        // timestamp proves that the snapshot was taken.
        let new_snapshot =
            health.last_snapshot_at.filter(|taken| Some(taken) != previous_snapshot_at.as_ref());
        let Some(taken) = new_snapshot else {
            bail!(
                "the server restarted or lost its leadership before the snapshot was complete; \
                 run the command again"
            );
        };

        if self.output.is_json() {
            output::print_json_line(&json!({"snapshot_at": taken}))?;
        } else {
            writeln!(
                streams::stdout(),
                "the snapshot of {} is in the archive",
                taken.escape_debug()
            )?;
        }
        Ok(Exit::Ok)
    }

    /// Polls the server until the request is no longer pending, and returns the last response.
    /// Fails if the snapshot stays blocked for the whole timeout.
    async fn wait_for_snapshot(&self, client: &Client) -> anyhow::Result<ArchiveSnapshotHealth> {
        let mut last_seen_unblocked = Instant::now();
        loop {
            let health = archive_health(client).await?;
            if !health.snapshot_requested {
                return Ok(health);
            }

            if !health.is_blocked() {
                last_seen_unblocked = Instant::now();
            } else if last_seen_unblocked.elapsed() >= self.server.timeout() {
                let problem = health.problem.unwrap_or_default();
                bail!("the snapshot is failing, and the server will keep retrying it: {problem}");
            }

            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns empty fields if the node does not write an archive.
async fn archive_health(client: &Client) -> anyhow::Result<ArchiveSnapshotHealth> {
    let document = client.health().await.map_err(explain)?.document;
    match document.get("archive") {
        Some(archive) => Ok(ArchiveSnapshotHealth::deserialize(archive)?),
        None => Ok(ArchiveSnapshotHealth::default()),
    }
}
