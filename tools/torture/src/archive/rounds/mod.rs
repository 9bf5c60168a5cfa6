//! Runs one archived store through the planned rounds and tracks the time ranges that must be
//! restorable.

mod incidents;

use std::{
    ops::Range,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, anyhow, ensure};
use bytes::Bytes;
use jiff::Timestamp;
use kvstore_client::{Client, WriteOutcome};
use kvstore_testkit::{LaunchConfig, Signal};

use super::{
    journal::{ArchiveJournal, ExpectedWrites},
    plan::{ArchiveRound, ArchiveScenario, Termination},
    restores::RestoreVerifier,
    storage::{ArchiveStorage, StorageCondition},
    writers::{WRITERS, WriterTasks, contents},
};
use crate::{
    filler::{DiskFiller, FreeSpace},
    histories::random_duration,
    mount::LoopDisk,
    server::ServerUnderTest,
    setup::TortureSetup,
    workload::request,
};

/// The maximum period of writes that a restore may be missing if the storage was healthy.
const MAX_LOSS: Duration = Duration::from_secs(10);
const LOAD_MS: Range<u64> = 1_500..5_000;
/// A load duration that covers two to three uploads at the default interval.
const DEFAULT_INTERVAL_LOAD_MS: Range<u64> = 20_000..30_000;
const LONG_OUTAGE: Duration = Duration::from_secs(70);
/// Allows for the maximum backoff and a snapshot upload, plus a margin.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(240);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const EXIT_UNARCHIVED: i32 = 9;
const FREE_SPACE_THRESHOLD_MIB: u64 = 32;
/// The free space above the threshold at the start of the disk-full scenario.
const HEADROOM_MIB: u64 = 256;
/// The amount that the disk-full scenario writes. It exceeds the headroom so that the disk fills.
const BALLAST_MIB: u64 = 2 * HEADROOM_MIB;

pub(super) struct ArchiveRounds {
    launch: LaunchConfig,
    disk: LoopDisk,
    storage: ArchiveStorage,
    journal: ArchiveJournal,
    restores: RestoreVerifier,
    /// The time ranges in which every second must be restorable. The last range grows as the health
    /// endpoint reports progress.
    restorable: Vec<Range<Timestamp>>,
    /// The writes that the data directory must contain at the next startup.
    on_disk: ExpectedWrites,
    acknowledged: usize,
    /// The longest period of writes that a restore was missing while the storage was healthy.
    longest_loss: Duration,
    /// The second server in the `Overlap` scenario, in which two servers write to the same archive.
    second_server: LaunchConfig,
    /// The longest time that the health endpoint took to report an incident.
    slowest_report: Duration,
}

/// The `archive` section of the health response.
#[derive(Debug)]
struct ArchiveHealthSection {
    /// All writes before this time are archived.
    archived_until: Timestamp,
    is_restorable: bool,
    problem: Option<String>,
}

impl ArchiveRounds {
    pub(super) fn new(
        setup: &TortureSetup,
        name: &str,
        disk: LoopDisk,
        storage: ArchiveStorage,
    ) -> Result<Self> {
        let mut launch = setup.launch(name)?;
        launch.data_dir = disk.path.join("data");
        launch.environment = storage.variables();
        launch.environment.extend([
            ("KVSTORE_ARCHIVE", storage.location()),
            ("KVSTORE_FREE_SPACE_FLOOR_MB", FREE_SPACE_THRESHOLD_MIB.to_string().into()),
            // Keep almost no log for the change feed, so that only the archive retains log files.
            ("KVSTORE_CHANGES_KEPT_MB", "1".into()),
        ]);
        let (restores, journal) = (
            RestoreVerifier::new(setup.launch(&format!("{name}-restored"))?, &storage),
            ArchiveJournal(vec![Vec::new(); WRITERS]),
        );
        let (restorable, on_disk) = (Vec::new(), ExpectedWrites::ALL);
        let mut second_server = setup.launch(&format!("{name}-second"))?;
        second_server.environment.clone_from(&launch.environment);
        let (longest_loss, slowest_report) = Default::default();
        Ok(Self {
            launch,
            disk,
            storage,
            journal,
            restores,
            restorable,
            on_disk,
            acknowledged: 0,
            longest_loss,
            second_server,
            slowest_report,
        })
    }

    /// Runs one round, and then restores to `restore_count` random points in time.
    pub(super) async fn run(
        &mut self,
        ArchiveRound { scenario, termination }: ArchiveRound,
        restore_count: u32,
    ) -> Result<()> {
        self.launch.environment.insert("KVSTORE_ARCHIVE_EVERY", "1s".into());
        let uses_defaults = matches!(
            scenario,
            ArchiveScenario::DefaultUploadInterval
                | ArchiveScenario::Emptied
                | ArchiveScenario::RolledBack
                | ArchiveScenario::Overlap
        );
        if uses_defaults {
            self.launch.environment.remove("KVSTORE_ARCHIVE_EVERY");
        }
        let mut server = self.start().await?;
        let is_healthy =
            uses_defaults || scenario == ArchiveScenario::Storage(StorageCondition::Healthy);
        if is_healthy || self.restorable.is_empty() {
            self.catch_up(&server.client).await?;
        }
        match scenario {
            ArchiveScenario::RolledBack => server = self.roll_back(server).await?,
            ArchiveScenario::Overlap => self.overlap(&server.client).await?,
            _ => {}
        }
        let writers = WriterTasks::start(&server.client);
        let gap = self.run_scenario(scenario, &server.client).await?;
        let terminated_at = Timestamp::now();
        let is_archived = self.terminate(server, termination).await?;
        ensure!(
            is_archived || !is_healthy || termination != Termination::Shutdown,
            "the shutdown left writes unarchived although the storage was healthy"
        );
        self.acknowledged += writers.finish(&mut self.journal).await?;
        self.storage.wait_until_idle()?;

        let reported = self.restorable.last().context("no time range is restorable")?.end;
        let expected = match (is_archived, is_healthy) {
            (true, _) => ExpectedWrites::ALL,
            (false, true) => ExpectedWrites::Until(reported.max(terminated_at - MAX_LOSS)),
            (false, false) => ExpectedWrites::Until(reported),
        };
        let counts = self.restores.compare(&self.journal, expected).await?;
        if let Some(first_missing) =
            self.journal.first_missing_ack_time(&counts).filter(|_| is_healthy)
        {
            self.longest_loss = self
                .longest_loss
                .max(terminated_at.duration_since(first_missing).try_into().unwrap_or_default());
        }
        for _ in 0..restore_count {
            self.restores.compare_random(&self.journal, &self.restorable).await?;
            if let Some(gap) = &gap {
                self.restores.compare_or_expect_rejection(&self.journal, gap.clone()).await?;
            }
        }
        if termination == Termination::MachineLost {
            std::fs::remove_dir_all(&self.launch.data_dir)?;
            self.restores.restore_into(&self.launch.data_dir).await?;
            // A newly restored store needs to reach the storage during its first startup.
            self.storage.set_condition(StorageCondition::Healthy).await?;
            self.on_disk = expected;
        }
        Ok(())
    }

    /// Lets the archive catch up and checks it. Then restores to random points in time until the
    /// total reaches `restore_count`.
    pub(super) async fn finish(&mut self, restore_count: u32) -> Result<()> {
        let server = self.start().await?;
        self.catch_up(&server.client).await?;
        self.terminate(server, Termination::Shutdown).await?;
        self.restores.check().await?;
        self.restores.compare(&self.journal, ExpectedWrites::ALL).await?;
        for _ in self.restores.time_restores..restore_count {
            self.restores.compare_random(&self.journal, &self.restorable).await?;
        }
        crate::audit::audit(std::slice::from_ref(&self.launch))
    }

    pub(super) fn summary(&self) -> String {
        let RestoreVerifier {
            latest_restores: latest,
            time_restores: by_time,
            revision_restores: by_revision,
            rejected_restores: rejected,
            ..
        } = self.restores;
        format!(
            "{} writes acknowledged; {} restores compared ({latest} of the latest state, \
             {by_time} to a point in time, {by_revision} to a revision), {rejected} restores \
             within a gap rejected; with healthy storage, a restore was missing at most the last \
             {:.1?}; the health endpoint reported each emptied archive, stale volume and \
             overlapping writer within {:.1?}",
            self.acknowledged,
            latest + by_time + by_revision,
            self.longest_loss,
            self.slowest_report
        )
    }

    /// Starts the server and uses its contents to determine the outcome of unacknowledged writes.
    async fn start(&mut self) -> Result<ServerUnderTest> {
        let server = ServerUnderTest::start(&self.launch).await?;
        let counts = self.journal.compare(&contents(&server.client).await?, self.on_disk);
        self.journal.truncate_to(
            &counts.map_err(|violation| {
                anyhow!("the server's store does not match the journal: {violation}")
            })?,
            Timestamp::now(),
        );
        self.on_disk = ExpectedWrites::ALL;
        Ok(server)
    }

    /// Runs a scenario while the writers are active. Returns the time range that may have become a
    /// gap in the archive.
    async fn run_scenario(
        &mut self,
        scenario: ArchiveScenario,
        client: &Client,
    ) -> Result<Option<Range<Timestamp>>> {
        let mut gap = None;
        match scenario {
            ArchiveScenario::Storage(condition) => self.storage.set_condition(condition).await?,
            ArchiveScenario::DefaultUploadInterval => {
                self.track_progress(client, random_duration(DEFAULT_INTERVAL_LOAD_MS)).await?
            }
            ArchiveScenario::LongOutage => {
                self.storage.set_condition(StorageCondition::Unavailable).await?;
                self.track_progress(client, LONG_OUTAGE).await?;
                ensure!(
                    health(client).await?.problem.is_some(),
                    "the health endpoint reports no problem after an outage of {LONG_OUTAGE:?}"
                );
                self.catch_up(client).await?;
            }
            ArchiveScenario::Emptied => self.empty_archive(client).await?,
            ArchiveScenario::RolledBack | ArchiveScenario::Overlap => {}
            ArchiveScenario::DiskFills => gap = Some(self.fill_disk(client).await?),
        }
        self.track_progress(client, random_duration(LOAD_MS)).await.map(|()| gap)
    }

    /// Fills the disk during a storage outage. Checks that writes continue, that the gap is
    /// reported, and that a snapshot closes the gap.
    async fn fill_disk(&mut self, client: &Client) -> Result<Range<Timestamp>> {
        self.catch_up(client).await?;
        let (filler, started_at) = (DiskFiller::new(&self.disk.path)?, Instant::now());
        self.storage.set_condition(StorageCondition::Unavailable).await?;
        filler.fill(FreeSpace::Bytes((FREE_SPACE_THRESHOLD_MIB + HEADROOM_MIB) << 20)).await?;
        let (ballast, mut written) = (Bytes::from(vec![b'b'; 1 << 20]), 0);
        while written < BALLAST_MIB {
            ensure!(
                started_at.elapsed() < CATCH_UP_TIMEOUT,
                "the retained log is blocking writes: only {written} of {BALLAST_MIB} MiB were \
                 accepted"
            );
            match request::put(client, "ballast", ballast.clone()).await {
                Ok(()) => written += 1,
                Err(error) if error.outcome() == WriteOutcome::NotApplied => {
                    tokio::time::sleep(POLL_INTERVAL).await
                }
                Err(error) => return Err(error.into()),
            }
        }
        while !health(client).await?.problem.is_some_and(|problem| problem.contains("gap")) {
            ensure!(
                started_at.elapsed() < 2 * CATCH_UP_TIMEOUT,
                "the health endpoint did not report a gap: {:?}",
                health(client).await?
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let before = std::mem::take(&mut self.restorable);
        self.catch_up(client).await?;
        filler.release().await?;
        let gap = before
            .last()
            .zip(self.restorable.first())
            .map(|(before, after)| before.end..after.start);
        self.restorable.splice(..0, before);
        gap.context("no time range is restorable")
    }

    /// Makes the storage healthy and waits until the health endpoint reports all previous writes as
    /// archived.
    async fn catch_up(&mut self, client: &Client) -> Result<()> {
        self.storage.set_condition(StorageCondition::Healthy).await?;
        let (started_at, mut target) = (Instant::now(), None);
        loop {
            let health = health(client).await?;
            if health.is_restorable && health.problem.is_none() {
                let target = *target.get_or_insert_with(Timestamp::now);
                if health.archived_until >= target {
                    let start = self.restorable.pop().map_or(target, |range| range.start);
                    self.restorable.push(start..health.archived_until);
                    return Ok(());
                }
            }
            ensure!(
                started_at.elapsed() < CATCH_UP_TIMEOUT,
                "the archive did not catch up: {health:?}"
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Polls the health endpoint for the given duration and records how far archiving has
    /// progressed.
    async fn track_progress(&mut self, client: &Client, duration: Duration) -> Result<()> {
        let started_at = Instant::now();
        while started_at.elapsed() < duration {
            let health = health(client).await?;
            if let Some(range) = self.restorable.last_mut().filter(|_| health.is_restorable) {
                range.end = range.end.max(health.archived_until);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Terminates the server. Returns whether its exit code indicates that all writes were
    /// archived.
    async fn terminate(
        &mut self,
        server: ServerUnderTest,
        termination: Termination,
    ) -> Result<bool> {
        match termination {
            Termination::Kill | Termination::MachineLost => server.kill().await.map(|()| false),
            Termination::Shutdown => {
                let status = server.stop().await?;
                ensure!(
                    status.success() || status.code() == Some(EXIT_UNARCHIVED),
                    "the server exited with {status} after SIGTERM"
                );
                Ok(status.success())
            }
            Termination::PowerCut => {
                // Freeze the process first, because a machine without power cannot send responses.
                server.process.signal(Signal::STOP)?;
                let mut disks: Vec<_> =
                    [Some(&mut self.disk), self.storage.disk()].into_iter().flatten().collect();
                disks.iter().try_for_each(|disk| disk.cut_power())?;
                server.kill().await?;
                disks
                    .iter_mut()
                    .try_for_each(|disk| disk.unmount().and_then(|()| disk.mount()))
                    .map(|()| false)
            }
        }
    }
}

async fn health(client: &Client) -> Result<ArchiveHealthSection> {
    let requested_at = Timestamp::now();
    let document = client.health().await?.document;
    let field = |name: &str| {
        document
            .pointer(&format!("/archive/{name}"))
            .with_context(|| format!("archive.{name} is missing from {document}"))
    };
    Ok(ArchiveHealthSection {
        archived_until: requested_at
            - Duration::from_secs(
                field("behind_seconds")?.as_u64().context("behind_seconds is not a number")?,
            ),
        is_restorable: field("restorable_since")?.is_string(),
        problem: field("problem")?.as_str().map(str::to_owned),
    })
}
