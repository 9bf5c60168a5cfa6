//! Restores the archive on a simulated second machine and compares the result with the journal.

use std::{ops::Range, path::Path, process::Output, time::Duration};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use jiff::Timestamp;
use kvstore_testkit::LaunchConfig;
use rand::{RngExt as _, seq::IndexedRandom as _};

use super::{
    journal::{ArchiveJournal, ExpectedWrites},
    storage::ArchiveStorage,
    writers::contents,
};
use crate::random;
use crate::server::ServerUnderTest;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);

/// Runs restores on the second machine and counts the comparisons.
pub(super) struct RestoreVerifier {
    launch: LaunchConfig,
    location: std::ffi::OsString,
    /// The number of restores of the latest state. The next two fields count restores to a point in
    /// time and to a revision.
    pub(super) latest_restores: u32,
    pub(super) time_restores: u32,
    pub(super) revision_restores: u32,
    /// The number of restores that were rejected because the requested time was in a gap, which is
    /// a period whose log never reached the archive.
    pub(super) rejected_restores: u32,
}

impl RestoreVerifier {
    pub(super) fn new(mut launch: LaunchConfig, storage: &ArchiveStorage) -> Self {
        launch.environment = storage.direct_variables();
        Self {
            launch,
            location: storage.location(),
            latest_restores: 0,
            time_restores: 0,
            revision_restores: 0,
            rejected_restores: 0,
        }
    }

    /// Restores the latest state into `data_dir`, which must not exist yet.
    pub(super) async fn restore_into(&self, data_dir: &Path) -> Result<()> {
        ensure_success(
            "restore",
            &self.run(&["restore"], &["--data-dir".into(), data_dir.display().to_string()]).await?,
        )
    }

    pub(super) async fn check(&self) -> Result<()> {
        ensure_success("check", &self.run(&["check"], &[]).await?)
    }

    /// Restores the store, compares it with the journal, and returns how many writes of each writer
    /// it contains.
    pub(super) async fn compare(
        &mut self,
        journal: &ArchiveJournal,
        expected: ExpectedWrites,
    ) -> Result<Vec<usize>> {
        ensure_success(&format!("restore of {expected:?}"), &self.restore(expected, None).await?)?;
        self.compare_restored(journal, expected).await
    }

    /// Restores an abandoned history, which is a branch of the archive that no server continues.
    /// Verifies that the restored store contains every write in `journal`, and then deletes the
    /// history from the archive.
    pub(super) async fn recover_and_discard(
        &mut self,
        history: &str,
        journal: &ArchiveJournal,
    ) -> Result<()> {
        ensure_success(
            "restore of the abandoned history",
            &self.restore(ExpectedWrites::ALL, Some(history)).await?,
        )?;
        self.compare_restored(journal, ExpectedWrites::ALL).await?;
        ensure_success(
            "discard",
            &self
                .run(&["archive", "discard"], &[format!("--history={history}"), "--yes".into()])
                .await?,
        )
    }

    /// Restores and checks a random second within `times`. Occasionally also restores a revision
    /// that was written in the preceding second.
    pub(super) async fn compare_random(
        &mut self,
        journal: &ArchiveJournal,
        times: &[Range<Timestamp>],
    ) -> Result<()> {
        let Some(second) = random_second(times)? else { return Ok(()) };
        self.compare(journal, ExpectedWrites::At(second)).await?;
        let range_start =
            times.iter().find(|range| range.contains(&second)).map_or(second, |range| range.start);
        let revision =
            journal.revision_within(range_start.max(second - Duration::from_secs(1)), second);
        if let Some(revision) = revision.filter(|_| random::rng().random_ratio(1, 5)) {
            self.compare(journal, revision).await?;
        }
        Ok(())
    }

    /// Restores a random second that may be in a gap. The restore must either be correct or be
    /// rejected.
    pub(super) async fn compare_or_expect_rejection(
        &mut self,
        journal: &ArchiveJournal,
        times: Range<Timestamp>,
    ) -> Result<()> {
        let Some(second) = random_second(&[times])? else { return Ok(()) };
        let output = self.restore(ExpectedWrites::At(second), None).await?;
        match output.status.code() {
            Some(0) => {
                self.compare_restored(journal, ExpectedWrites::At(second)).await.map(drop)?
            }
            Some(2) => self.rejected_restores += 1,
            _ => bail!(
                "the restore to {second}, which is in a gap, failed with {}: {}",
                output.status,
                String::from_utf8_lossy(&output.stderr)
            ),
        }
        Ok(())
    }

    async fn restore(&self, expected: ExpectedWrites, history: Option<&str>) -> Result<Output> {
        let data_dir = &self.launch.data_dir;
        if data_dir.exists() {
            std::fs::remove_dir_all(data_dir)?;
        }
        let mut arguments = vec!["--data-dir".into(), data_dir.display().to_string()];
        arguments.extend(history.map(|history| format!("--history={history}")));
        arguments.extend(match expected {
            ExpectedWrites::Until(_) => None,
            ExpectedWrites::At(time) => Some(format!("--at={time}")),
            ExpectedWrites::Revision { last, .. } => Some(format!("--at={last}")),
        });
        self.run(&["restore"], &arguments).await
    }

    async fn compare_restored(
        &mut self,
        journal: &ArchiveJournal,
        expected: ExpectedWrites,
    ) -> Result<Vec<usize>> {
        let server = ServerUnderTest::start(&self.launch).await?;
        let contents = contents(&server.client).await?;
        server.kill().await?;
        match expected {
            ExpectedWrites::Until(_) => self.latest_restores += 1,
            ExpectedWrites::At(_) => self.time_restores += 1,
            ExpectedWrites::Revision { .. } => self.revision_restores += 1,
        }
        journal.compare(&contents, expected).map_err(|violation| {
            anyhow!("the restored store does not match the journal: {violation}")
        })
    }

    async fn run(&self, subcommand: &[&str], arguments: &[String]) -> Result<Output> {
        let mut command = self.launch.command();
        command
            .args(subcommand)
            .arg(&self.location)
            .args(arguments)
            .envs(&self.launch.environment)
            .kill_on_drop(true);
        Ok(tokio::time::timeout(COMMAND_TIMEOUT, command.output())
            .await
            .with_context(|| format!("{subcommand:?} timed out"))??)
    }
}

fn ensure_success(description: &str, output: &Output) -> Result<()> {
    let printed =
        [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes)).concat();
    ensure!(output.status.success(), "{description} failed with {}: {printed}", output.status);
    Ok(())
}

/// Returns a random whole second within one of the ranges, or `None` if they contain no whole
/// second.
fn random_second(times: &[Range<Timestamp>]) -> Result<Option<Timestamp>> {
    let candidates: Vec<_> = times
        .iter()
        .flat_map(|range| range.start.as_second() + 1..=range.end.as_second())
        .collect();
    Ok(candidates
        .choose(&mut random::rng())
        .map(|second| Timestamp::from_second(*second))
        .transpose()?)
}
