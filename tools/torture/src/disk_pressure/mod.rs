//! Repeatedly fills and frees the server's disk while clients write and delete keys, and while
//! entries expire. The server is killed, shut down or powered off, including while the disk is
//! full.
//!
//! The server must never exit unexpectedly, fail to start, or report an unknown outcome for a
//! rejected write. After each restart, the data is compared with the journal of acknowledged
//! writes.

mod health;
mod plan;
mod stats;

use std::collections::HashSet;
use std::time::Duration;

use anyhow::Context as _;
use kvstore_testkit::LaunchConfig;
use tokio::time::Instant;

use self::plan::{DiskPressurePlan, ServerExit};
use self::stats::DiskPressureStats;
use crate::audit::audit;
use crate::filler::DiskFiller;
use crate::histories::random_duration;
use crate::journal::{JournalOperation, ObservedOutcome, discard_acks_after};
use crate::mount::LoopDisk;
use crate::round::RoundRunner;
use crate::server::ServerUnderTest;
use crate::setup::TortureSetup;
use crate::summary::{TestReport, not_run, print_line};
use crate::workload::RunningLoad;

const DISK_MIB: u64 = 640;

/// More inodes than a server needs.
const INODES: u32 = 400;

/// The number of rounds after which a new store is created, because small and large stores expose
/// different bugs.
const ROUNDS_PER_STORE: u32 = 10;

const LOAD_MS: std::ops::Range<u64> = 100..800;

/// How long the disk stays full. This is long enough for entries to expire and for the sweeper to
/// remove them.
const FULL_MS: std::ops::Range<u64> = 1_200..2_500;

/// How long to wait for an unresponsive server to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// How soon all kinds of writes must succeed after space is freed. The limit is generous because
/// RocksDB first waits for compactions, which run at the lowest priority.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) async fn run(setup: &TortureSetup, rounds: u32) -> anyhow::Result<TestReport> {
    let mut stats = DiskPressureStats::default();
    let mut violations = Vec::new();
    let mut current = None;
    for round in 0..rounds {
        let mut store = match current.take() {
            Some(store) => store,
            // Each store has a unique name because its disk is kept if a violation is found.
            None => match StoreUnderTest::create(setup, &format!("disk-pressure-{round}"))? {
                Ok(store) => store,
                Err(reason) => return not_run(reason),
            },
        };
        let plan = DiskPressurePlan::for_round(round);
        let result = store.round(round, plan, &mut stats).await;
        let found = result
            .err()
            .map(|error| format!("{error:#}"))
            .into_iter()
            .chain(store.rounds.violations.drain(..));
        let previous_count = violations.len();
        violations.extend(found.map(|violation| format!("round {round}, {plan:?}: {violation}")));
        stats.rounds += 1;
        if violations.len() > previous_count {
            print_line(&format!(
                "full disk under load: violations in round {round}; the next round uses a new \
                 store"
            ));
        } else if (round + 1) % ROUNDS_PER_STORE == 0 || round + 1 == rounds {
            audit(&[store.launch]).with_context(|| format!("the audit after round {round}"))?;
            store.disk.remove()?;
            print_line(&format!("full disk under load: {} of {rounds} rounds", round + 1));
        } else {
            current = Some(store);
        }
    }
    violations.extend(stats.missing_coverage());
    Ok(TestReport::new(violations, stats.summary()))
}

/// A store on a dedicated disk. `disk` is the last field so that it is dropped, and therefore
/// unmounted, last.
struct StoreUnderTest {
    launch: LaunchConfig,
    rounds: RoundRunner,
    filler: DiskFiller,
    disk: LoopDisk,
}

impl StoreUnderTest {
    fn create(setup: &TortureSetup, name: &str) -> anyhow::Result<Result<StoreUnderTest, String>> {
        let disk = match LoopDisk::with_inodes(&setup.scratch, name, DISK_MIB, INODES)? {
            Ok(disk) => disk,
            Err(reason) => return Ok(Err(reason)),
        };
        let mut launch = setup.launch(name)?;
        launch.data_dir = disk.path.join("data");
        // Use little memory and short change retention, so that SST files are written and log files
        // are deleted while the disk is full. The retention still covers three log files, because
        // changes that the watcher has not read yet must survive a restart.
        launch.environment.extend([
            ("KVSTORE_MEMORY_MB", "64".into()),
            ("KVSTORE_CHANGES_KEPT_MB", "192".into()),
        ]);
        Ok(Ok(StoreUnderTest {
            launch,
            rounds: RoundRunner::default(),
            filler: DiskFiller::new(&disk.path)?,
            disk,
        }))
    }

    async fn round(
        &mut self,
        round: u32,
        plan: DiskPressurePlan,
        stats: &mut DiskPressureStats,
    ) -> anyhow::Result<()> {
        self.launch
            .environment
            .insert("KVSTORE_FREE_SPACE_FLOOR_MB", plan.threshold_mib.to_string().into());
        let mut server = self.start().await.context("starting with free space")?;
        let mut load = self.rounds.start_load(std::slice::from_ref(&server.client));
        RoundRunner::wait_for_all_kinds(&load, random_duration(LOAD_MS))
            .await
            .context("before the disk was full")?;
        self.filler.fill(plan.free_space).await?;
        self.stay_full(&mut server, &load, stats).await?;
        if plan.restarts_while_full {
            let ops = self.terminate(server, load, plan.termination, stats).await?;
            server = self.start().await.context("starting on the full disk")?;
            self.rounds.compare(&server.client, round, &ops).await?;
            stats.startups_on_full_disk += 1;
            load = self.rounds.start_load(std::slice::from_ref(&server.client));
            self.stay_full(&mut server, &load, stats).await?;
        }
        self.filler.release().await?;
        let (before, since) = (load.shared.counts.snapshot(), Instant::now());
        RoundRunner::wait_for_all_kinds_since(&load, &before, RECOVERY_TIMEOUT)
            .await
            .context("after space was freed")?;
        stats.slowest_recovery = stats.slowest_recovery.max(since.elapsed());
        tokio::time::sleep(random_duration(LOAD_MS)).await;
        let ops = self.terminate(server, load, plan.termination, stats).await?;
        let server = self.start().await.context("starting after space was freed")?;
        self.rounds.check(&server.client, round, &ops).await?;
        self.rounds.check_retries(&server.client, round).await?;
        self.rounds.pause_watcher().await;
        server.kill().await
    }

    async fn start(&mut self) -> anyhow::Result<ServerUnderTest> {
        let server = ServerUnderTest::start(&self.launch).await?;
        self.rounds.watch(&server.client).await?;
        Ok(server)
    }

    /// Keeps the load running while the disk is full, and counts the successful requests.
    async fn stay_full(
        &mut self,
        server: &mut ServerUnderTest,
        load: &RunningLoad,
        stats: &mut DiskPressureStats,
    ) -> anyhow::Result<()> {
        let (before, expired) = (load.shared.counts.snapshot(), self.rounds.expired());
        let observed = health::monitor(&server.client, random_duration(FULL_MS)).await;
        if observed.is_err() {
            // The health request may have failed because the server crashed. Give the process time
            // to exit, so that the crash is reported instead.
            let _ = tokio::time::timeout(EXIT_TIMEOUT, server.process.wait()).await;
        }
        server
            .process
            .check_running()
            .context("the server exited unexpectedly while the disk was full")?;
        let observed = observed?;
        stats.acknowledged.add_all(&load.shared.counts.since(&before));
        stats.expired += self.rounds.expired().saturating_sub(expired);
        stats.rejections_reported += observed.rejections_reported;
        self.rounds.violations.extend(observed.violation);
        Ok(())
    }

    /// Terminates the server and the load, and returns the load's requests.
    async fn terminate(
        &mut self,
        mut server: ServerUnderTest,
        load: RunningLoad,
        termination: ServerExit,
        stats: &mut DiskPressureStats,
    ) -> anyhow::Result<Vec<JournalOperation>> {
        server.process.check_running().context("the server exited unexpectedly")?;
        self.rounds.pause_watcher().await;
        let failures = load.shared.failures.lock().clone();
        let terminated_at = std::time::Instant::now();
        if termination == ServerExit::PowerCut {
            self.disk.cut_power().context("cannot shut down the file system")?;
        }
        if termination == ServerExit::Shutdown {
            let status = server.stop().await?;
            anyhow::ensure!(status.success(), "the server exited with {status} after SIGTERM");
        } else {
            server.kill().await?;
        }
        let (mut ops, _) = self.rounds.abort_load(load).await;
        if termination == ServerExit::PowerCut {
            discard_acks_after(terminated_at, &mut ops);
            self.disk.unmount()?;
            self.disk.mount()?;
        }
        stats.rejected +=
            failures.iter().filter(|(_, status)| health::is_rejection_status(*status)).count()
                as u64;
        self.rounds.violations.extend(unknown_outcome_violations(&failures, &ops));
        Ok(ops)
    }
}

/// Checks the requests that failed while the server was running. Each of them must have been
/// rejected with 503 or 507 and the outcome `not_applied`. Returns a violation for each one that
/// was not.
fn unknown_outcome_violations(failures: &[(u64, u16)], ops: &[JournalOperation]) -> Vec<String> {
    // Skip requests with an idempotency key, because the client retries them and the journal
    // records their outcome as unknown.
    let unknown = |op: &&JournalOperation| {
        matches!(op.outcome, ObservedOutcome::Unknown) && op.idempotency_key.is_none()
    };
    let unknown: HashSet<u64> = ops.iter().filter(unknown).map(|op| op.id).collect();
    let wrong = failures
        .iter()
        .filter(|(op, status)| !health::is_rejection_status(*status) || unknown.contains(op));
    wrong
        .map(|(op, status)| {
            format!(
                "operation {op} failed with status {status} while the server was running, but was \
                 not rejected as not_applied"
            )
        })
        .collect()
}
