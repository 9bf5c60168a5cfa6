//! The faults that health must report in time: an emptied archive, a rolled-back volume, and two overlapping writers.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use kvstore_client::Client;

use super::{Ending, LOAD_MS, POLL, Rounds, health};
use crate::{archive::writers::Writers, histories::random, server::Server};

const REPORT_MAX: Duration = Duration::from_secs(90);
const MISSING_WRITES: &str = "writes that this server does not have";

impl Rounds {
    pub(super) async fn empty_archive(&mut self, client: &Client) -> Result<()> {
        let began = Instant::now();
        self.storage.empty()?;
        self.restorable.clear();
        self.wait_for_problem(client, "were deleted", began).await?;
        self.catch_up(client).await
    }

    /// Returns the server that runs on the older copy, after the writes that the copy lacks have been recovered and discarded.
    pub(super) async fn roll_back(&mut self, server: Server) -> Result<Server> {
        let (data_dir, image) = (self.launch.data_dir.clone(), self.second.data_dir.clone());
        self.end(server, Ending::Stop).await?;
        copy(&data_dir, &image).await?;
        let journal_of_image = self.journal.clone();
        let server = self.start().await?;
        self.write_briefly(&server.client).await?;
        ensure!(self.end(server, Ending::Stop).await?, "the shutdown left writes unarchived");

        copy(&image, &data_dir).await?;
        let (abandoned, began) =
            (std::mem::replace(&mut self.journal, journal_of_image), Instant::now());
        let server = self.start().await?;
        let problem = self.wait_for_problem(&server.client, MISSING_WRITES, began).await?;
        self.write_briefly(&server.client).await?;
        ensure!(self.end(server, Ending::Stop).await?, "the shutdown left writes unarchived");
        let server = self.start().await?;
        self.wait_for_problem(&server.client, MISSING_WRITES, Instant::now())
            .await
            .context("after a restart")?;
        self.restores.recover_and_discard(history_in(&problem)?, &abandoned).await?;
        self.catch_up(&server.client).await?;
        Ok(server)
    }

    /// Runs a restored second server alongside the first one until both report it, and then recovers and discards its writes.
    pub(super) async fn overlap(&mut self, client: &Client) -> Result<()> {
        remove_if_present(&self.second.data_dir)?;
        self.restores.restore_into(&self.second.data_dir).await?;
        let (second, mut second_journal) =
            (Server::start(&self.second).await?, self.journal.clone());
        let (began, writers, second_writers) =
            (Instant::now(), Writers::start(client), Writers::start(&second.client));
        let problem = self.wait_for_problem(client, MISSING_WRITES, began).await?;
        self.wait_for_problem(&second.client, MISSING_WRITES, began).await?;
        self.acknowledged +=
            writers.end(&mut self.journal).await? + second_writers.end(&mut second_journal).await?;
        ensure!(
            self.end(second, Ending::Stop).await?,
            "the shutdown of the second server left writes unarchived"
        );
        self.restores.recover_and_discard(history_in(&problem)?, &second_journal).await?;
        self.catch_up(client).await
    }

    async fn write_briefly(&mut self, client: &Client) -> Result<()> {
        let writers = Writers::start(client);
        tokio::time::sleep(random(LOAD_MS)).await;
        self.acknowledged += writers.end(&mut self.journal).await?;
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
                since.elapsed() < REPORT_MAX,
                "health did not report {text:?} within {REPORT_MAX:?}: {problem:?}"
            );
            if problem.contains(text) {
                self.slowest_report = self.slowest_report.max(since.elapsed());
                return Ok(problem);
            }
            tokio::time::sleep(POLL).await;
        }
    }
}

fn history_in(problem: &str) -> Result<&str> {
    problem
        .split_once("--history ")
        .and_then(|(_, rest)| rest.split(' ').next())
        .with_context(|| format!("no history in {problem:?}"))
}

fn remove_if_present(dir: &Path) -> Result<()> {
    if dir.exists() {
        std::fs::remove_dir_all(dir)?;
    }
    Ok(())
}

async fn copy(from: &Path, to: &Path) -> Result<()> {
    remove_if_present(to)?;
    let status = tokio::process::Command::new("cp").arg("-a").arg(from).arg(to).status().await?;
    ensure!(
        status.success()
            && tokio::process::Command::new("sync").arg("-f").arg(to).status().await?.success(),
        "cannot copy {from:?}"
    );
    Ok(())
}
