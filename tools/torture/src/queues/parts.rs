//! Checks that the garbage collector deletes all parts of deleted collections. Parts are the hidden
//! records that hold a large collection, such as its pages and index entries.
//!
//! No request can list parts. The test therefore takes a backup of each node and lets
//! `kvstore check` count its records. An empty store has only a few records of metadata.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use kvstore_testkit::{Deployment, LaunchConfig, WAIT_TIMEOUT, eventually};
use tokio::process::Command;

use super::connection::{QueueConnection, command};

const POLL_INTERVAL_MIN: Duration = Duration::from_millis(100);

pub(super) struct PartCounter {
    backup: PathBuf,
    /// The number of records in the empty store.
    empty: usize,
}

impl PartCounter {
    /// Counts the records of a new deployment, once it accepts collections.
    pub(super) async fn calibrate(deployment: &Deployment, scratch: &Path) -> anyhow::Result<Self> {
        let mut connection = QueueConnection::new(deployment);
        // A cluster first has to record that all of its members support collections.
        eventually("collections to be enabled", async || {
            connection.send::<u64>(command(("LPUSH", "probe", "element"))).await
        })
        .await?;
        connection.send::<u64>(command(("DEL", "probe"))).await?;
        let mut counter = Self { backup: scratch.join("queues-backup"), empty: 0 };
        counter.empty = counter.count(&deployment.node(0).launch).await?;
        Ok(counter)
    }

    /// Deletes all keys and waits until no node has any parts. Returns the number of parts before
    /// the deletion.
    pub(super) async fn check_all_collected(
        &self,
        deployment: &Deployment,
        jobs: usize,
    ) -> anyhow::Result<usize> {
        let mut connection = QueueConnection::new(deployment);
        let keys: Vec<String> = connection.send(command(("KEYS", "*"))).await?;
        let records = self.count(&deployment.node(0).launch).await?;
        let parts = records.saturating_sub(keys.len());
        // Check that the count includes parts, because otherwise the wait below would prove
        // nothing. Each job has at least one part, which is its entry in a member index.
        ensure!(parts >= jobs, "a backup has only {parts} parts for {jobs} jobs");
        connection.send::<u64>(command(("DEL", keys))).await?;
        for launch in &deployment.launches() {
            self.wait_until_empty(launch).await?;
        }
        Ok(parts)
    }

    async fn wait_until_empty(&self, node: &LaunchConfig) -> anyhow::Result<()> {
        let (mut lowest, mut since) = (usize::MAX, Instant::now());
        loop {
            let started = Instant::now();
            let parts = self.count(node).await?;
            if parts == 0 {
                return Ok(());
            }
            if parts < lowest {
                (lowest, since) = (parts, Instant::now());
            }
            ensure!(
                started.saturating_duration_since(since) < WAIT_TIMEOUT,
                "{parts} parts remain on {} after all keys were deleted",
                node.url()
            );
            // Counting is expensive, so leave most of the time to the collector.
            tokio::time::sleep((started.elapsed() * 2).max(POLL_INTERVAL_MIN)).await;
        }
    }

    /// Returns how many more records a node has than the empty store.
    async fn count(&self, node: &LaunchConfig) -> anyhow::Result<usize> {
        eventually("a backup", async || {
            std::fs::remove_dir_all(&self.backup).ok();
            output(node.client("backup").args(["--rate-mb", "0"]).arg(&self.backup)).await
        })
        .await?;
        let report = output(node.command().args(["check", "-o", "json"]).arg(&self.backup)).await?;
        let records = report
            .rsplit_once("\"records\":")
            .and_then(|(_, rest)| rest.split([',', '}']).next()?.trim().parse::<usize>().ok());
        let records = records.with_context(|| format!("no record count in {report:?}"))?;
        Ok(records.saturating_sub(self.empty))
    }
}

async fn output(command: &mut Command) -> anyhow::Result<String> {
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await?;
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|out| String::from_utf8_lossy(out));
    ensure!(output.status.success(), "{command:?} failed with {}: {stdout}{stderr}", output.status);
    Ok(stdout.into_owned())
}
