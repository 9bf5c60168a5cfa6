//! Incidents that the health endpoint must report promptly: an emptied archive, a rolled-back
//! volume, and two overlapping writers.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use kvstore_client::Client;

use super::{ArchiveRounds, LOAD_MS, POLL_INTERVAL, Termination, health};
use crate::{archive::writers::WriterTasks, histories::random_duration, server::ServerUnderTest};

const REPORT_TIMEOUT: Duration = Duration::from_secs(90);
const MISSING_WRITES: &str = "writes that this server does not have";

impl ArchiveRounds {
    pub(super) async fn empty_archive(&mut self, client: &Client) -> Result<()> {
        let started_at = Instant::now();
        self.storage.empty()?;
        self.restorable.clear();
        self.wait_for_problem(client, "were deleted", started_at).await?;
        self.catch_up(client).await
    }

    /// Rolls the data directory back to an older copy. The writes that are missing from the copy
    /// become an abandoned history in the archive. Checks that this history can be restored, and
    /// then discards it so that the health endpoint stops reporting it. Returns the server that
    /// runs on the copy.
    pub(super) async fn roll_back(&mut self, server: ServerUnderTest) -> Result<ServerUnderTest> {
        let (data_dir, image) = (self.launch.data_dir.clone(), self.second_server.data_dir.clone());
        self.terminate(server, Termination::Shutdown).await?;
        copy_dir(&data_dir, &image).await?;
        let image_journal = self.journal.clone();
        let server = self.start().await?;
        self.write_briefly(&server.client).await?;
        ensure!(
            self.terminate(server, Termination::Shutdown).await?,
            "the shutdown left writes unarchived"
        );

        copy_dir(&image, &data_dir).await?;
        let (abandoned, started_at) =
            (std::mem::replace(&mut self.journal, image_journal), Instant::now());
        let server = self.start().await?;
        let problem = self.wait_for_problem(&server.client, MISSING_WRITES, started_at).await?;
        self.write_briefly(&server.client).await?;
        ensure!(
            self.terminate(server, Termination::Shutdown).await?,
            "the shutdown left writes unarchived"
        );
        let server = self.start().await?;
        self.wait_for_problem(&server.client, MISSING_WRITES, Instant::now())
            .await
            .context("after a restart")?;
        self.restores.recover_and_discard(parse_history_id(&problem)?, &abandoned).await?;
        self.catch_up(&server.client).await?;
        Ok(server)
    }

    /// Runs a restored second server alongside the first until both report the conflict. After the
    /// second server stops, its writes are an abandoned history in the archive. Checks that this
    /// history can be restored, and then discards it.
    pub(super) async fn overlap(&mut self, client: &Client) -> Result<()> {
        remove_if_present(&self.second_server.data_dir)?;
        self.restores.restore_into(&self.second_server.data_dir).await?;
        let (second, mut second_journal) =
            (ServerUnderTest::start(&self.second_server).await?, self.journal.clone());
        let (started_at, writers, second_writers) =
            (Instant::now(), WriterTasks::start(client), WriterTasks::start(&second.client));
        let problem = self.wait_for_problem(client, MISSING_WRITES, started_at).await?;
        self.wait_for_problem(&second.client, MISSING_WRITES, started_at).await?;
        self.acknowledged += writers.finish(&mut self.journal).await?
            + second_writers.finish(&mut second_journal).await?;
        ensure!(
            self.terminate(second, Termination::Shutdown).await?,
            "the shutdown of the second server left writes unarchived"
        );
        self.restores.recover_and_discard(parse_history_id(&problem)?, &second_journal).await?;
        self.catch_up(client).await
    }

    async fn write_briefly(&mut self, client: &Client) -> Result<()> {
        let writers = WriterTasks::start(client);
        tokio::time::sleep(random_duration(LOAD_MS)).await;
        self.acknowledged += writers.finish(&mut self.journal).await?;
        Ok(())
    }

    async fn wait_for_problem(
        &mut self,
        client: &Client,
        text: &str,
        since: Instant,
    ) -> Result<String> {
        loop {
            let problem = health(client).await?.problem.unwrap_or_default();
            ensure!(
                since.elapsed() < REPORT_TIMEOUT,
                "the health endpoint did not report {text:?} within {REPORT_TIMEOUT:?}: \
                 {problem:?}"
            );
            if problem.contains(text) {
                self.slowest_report = self.slowest_report.max(since.elapsed());
                return Ok(problem);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn parse_history_id(problem: &str) -> Result<&str> {
    problem
        .split_once("--history ")
        .and_then(|(_, rest)| rest.split(' ').next())
        .with_context(|| format!("no history ID in {problem:?}"))
}

fn remove_if_present(dir: &Path) -> Result<()> {
    if dir.exists() {
        std::fs::remove_dir_all(dir)?;
    }
    Ok(())
}

async fn copy_dir(from: &Path, to: &Path) -> Result<()> {
    remove_if_present(to)?;
    let status = tokio::process::Command::new("cp").arg("-a").arg(from).arg(to).status().await?;
    ensure!(
        status.success()
            && tokio::process::Command::new("sync").arg("-f").arg(to).status().await?.success(),
        "cannot copy {from:?}"
    );
    Ok(())
}
