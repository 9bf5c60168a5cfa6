//! Restores on another machine, and their comparison with the journal.

use std::{ops::Range, path::Path, process::Output, time::Duration};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use jiff::Timestamp;
use kvstore_testkit::Launch;
use rand::{Rng as _, seq::IndexedRandom as _};

use super::{
    journal::{Expected, Journal},
    storage::Storage,
    writers::contents,
};
use crate::server::Server;

const COMMAND_MAX: Duration = Duration::from_secs(300);

/// The other machine, and what it has compared.
pub(super) struct Restores {
    launch: Launch,
    place: std::ffi::OsString,
    /// Of the newest state, of a second, and of a revision.
    pub(super) newest: u32,
    pub(super) seconds: u32,
    pub(super) revisions: u32,
    /// Seconds within a gap that were refused.
    pub(super) refused: u32,
}

impl Restores {
    pub(super) fn new(mut launch: Launch, storage: &Storage) -> Self {
        launch.environment = storage.direct_variables();
        Self { launch, place: storage.place(), newest: 0, seconds: 0, revisions: 0, refused: 0 }
    }

    /// Restores the newest state into a directory that is not there.
    pub(super) async fn restore_into(&self, data_dir: &Path) -> Result<()> {
        succeeded(
            "restore",
            &self.run(&["restore"], &["--data-dir".into(), data_dir.display().to_string()]).await?,
        )
    }

    pub(super) async fn check(&self) -> Result<()> {
        succeeded("check", &self.run(&["check"], &[]).await?)
    }

    /// Returns how many writes of each writer the restored store has.
    pub(super) async fn compare(
        &mut self,
        journal: &Journal,
        expected: Expected,
    ) -> Result<Vec<usize>> {
        succeeded(&format!("restore of {expected:?}"), &self.restore(expected, None).await?)?;
        self.compare_restored(journal, expected).await
    }

    /// Verifies that an abandoned history contains every write in its journal, and then discards it.
    pub(super) async fn recover_and_discard(
        &mut self,
        history: &str,
        journal: &Journal,
    ) -> Result<()> {
        succeeded(
            "restore of the abandoned history",
            &self.restore(Expected::ALL, Some(history)).await?,
        )?;
        self.compare_restored(journal, Expected::ALL).await?;
        succeeded(
            "discard",
            &self
                .run(&["archive", "discard"], &[format!("--history={history}"), "--yes".into()])
                .await?,
        )
    }

    /// Restores a random second of these times. Now and then a revision of that second too.
    pub(super) async fn compare_random(
        &mut self,
        journal: &Journal,
        times: &[Range<Timestamp>],
    ) -> Result<()> {
        let Some(second) = random_second(times)? else { return Ok(()) };
        self.compare(journal, Expected::At(second)).await?;
        let before =
            times.iter().find(|range| range.contains(&second)).map_or(second, |range| range.start);
        let revision = journal.revision_within(before.max(second - Duration::from_secs(1)), second);
        if let Some(revision) = revision.filter(|_| rand::rng().random_ratio(1, 5)) {
            self.compare(journal, revision).await?;
        }
        Ok(())
    }

    /// A second that may lie in a gap is restored rightly, or refused.
    pub(super) async fn compare_or_refuse(
        &mut self,
        journal: &Journal,
        times: Range<Timestamp>,
    ) -> Result<()> {
        let Some(second) = random_second(&[times])? else { return Ok(()) };
        let output = self.restore(Expected::At(second), None).await?;
        match output.status.code() {
            Some(0) => self.compare_restored(journal, Expected::At(second)).await.map(drop)?,
            Some(2) => self.refused += 1,
            _ => bail!(
                "a restore of {second}, in a gap, ended with {}: {}",
                output.status,
                String::from_utf8_lossy(&output.stderr)
            ),
        }
        Ok(())
    }

    async fn restore(&self, expected: Expected, history: Option<&str>) -> Result<Output> {
        let data_dir = &self.launch.data_dir;
        if data_dir.exists() {
            std::fs::remove_dir_all(data_dir)?;
        }
        let mut arguments = vec!["--data-dir".into(), data_dir.display().to_string()];
        arguments.extend(history.map(|history| format!("--history={history}")));
        arguments.extend(match expected {
            Expected::Until(_) => None,
            Expected::At(time) => Some(format!("--at={time}")),
            Expected::Revision { last, .. } => Some(format!("--at={last}")),
        });
        self.run(&["restore"], &arguments).await
    }

    async fn compare_restored(
        &mut self,
        journal: &Journal,
        expected: Expected,
    ) -> Result<Vec<usize>> {
        let server = Server::start(&self.launch).await?;
        let contents = contents(&server.client).await?;
        server.kill().await?;
        match expected {
            Expected::Until(_) => self.newest += 1,
            Expected::At(_) => self.seconds += 1,
            Expected::Revision { .. } => self.revisions += 1,
        }
        journal
            .compare(&contents, expected)
            .map_err(|fault| anyhow!("a restored store is wrong: {fault}"))
    }

    async fn run(&self, verb: &[&str], arguments: &[String]) -> Result<Output> {
        let mut command = self.launch.command();
        command
            .args(verb)
            .arg(&self.place)
            .args(arguments)
            .envs(&self.launch.environment)
            .kill_on_drop(true);
        Ok(tokio::time::timeout(COMMAND_MAX, command.output())
            .await
            .with_context(|| format!("{verb:?} hangs"))??)
    }
}

fn succeeded(what: &str, output: &Output) -> Result<()> {
    let said =
        [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes)).concat();
    ensure!(output.status.success(), "{what} ended with {}: {said}", output.status);
    Ok(())
}

/// A whole second within one of these times, if they have any.
fn random_second(times: &[Range<Timestamp>]) -> Result<Option<Timestamp>> {
    let seconds: Vec<_> = times
        .iter()
        .flat_map(|range| range.start.as_second() + 1..=range.end.as_second())
        .collect();
    Ok(seconds
        .choose(&mut rand::rng())
        .map(|second| Timestamp::from_second(*second))
        .transpose()?)
}
