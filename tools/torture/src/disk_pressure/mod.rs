//! Disk pressure: a disk that runs full and gets room again, while clients write and delete and entries expire. The server is killed,
//! stopped or loses its power, also while the disk is full. It must never exit by itself, refuse a start, or leave the outcome of a
//! refused write open; after each start the data is compared with the journal of acknowledged writes.

mod health;
mod plan;
mod stats;

use std::collections::HashSet;
use std::time::Duration;

use anyhow::Context as _;
use kvstore_testkit::Launch;
use tokio::time::Instant;

use self::plan::{DiskPressurePlan, ServerExit};
use self::stats::DiskPressureStats;
use crate::filler::DiskFiller;
use crate::histories::random_duration;
use crate::journal::{Op, RequestOutcome, discard_acks_after};
use crate::mount::LoopDisk;
use crate::round::RoundRunner;
use crate::server::Server;
use crate::setup::Setup;
use crate::summary::{TestReport, not_run, print_line};
use crate::workload::RunningLoad;

const DISK_MIB: u64 = 640;

/// More than a server needs.
const INODES: u32 = 400;

/// The rounds after which a new store begins: small stores and large ones meet different faults.
const ROUNDS_PER_STORE: u32 = 10;

const LOAD_MS: std::ops::Range<u64> = 100..800;

/// How long the disk is full: long enough for entries to expire, and for the sweeper to remove them.
const FULL_MS: std::ops::Range<u64> = 1_200..2_500;

/// The time for the exit of a server that no longer answers.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// The time within which all kinds of writes must succeed once there is room. RocksDB lets compactions end first, and they have the lowest priority.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) async fn run(setup: &Setup, rounds: u32) -> anyhow::Result<TestReport> {
    let mut stats = DiskPressureStats::default();
    let mut violations = Vec::new();
    let mut current = None;
    for round in 0..rounds {
        let mut store = match current.take() {
            Some(store) => store,
            // The disk of a store with a fault is kept, so each has a name of its own.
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
                "full disk under load: faults in round {round}; the next one has a new store"
            ));
        } else if (round + 1) % ROUNDS_PER_STORE == 0 {
            store.disk.remove()?;
            print_line(&format!("full disk under load: {} of {rounds} rounds", round + 1));
        } else {
            current = Some(store);
        }
    }
    violations.extend(stats.missing_coverage());
    Ok(TestReport::new(violations, stats.summary()))
}

/// A store on a disk of its own. The disk comes last, so that it is unmounted last.
struct StoreUnderTest {
    launch: Launch,
    rounds: RoundRunner,
    filler: DiskFiller,
    disk: LoopDisk,
}

impl StoreUnderTest {
    fn create(setup: &Setup, name: &str) -> anyhow::Result<Result<StoreUnderTest, String>> {
        let disk = match LoopDisk::with_inodes(&setup.scratch, name, DISK_MIB, INODES)? {
            Ok(disk) => disk,
            Err(reason) => return Ok(Err(reason)),
        };
        let mut launch = setup.launch(name)?;
        launch.data_dir = disk.path.join("data");
        // Little memory and a short history: tables are written, and log files deleted, while the disk is full. What the listener has not
        // read when a server ends must be there after the start: three files of the log.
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
        let mut server = self.start().await.context("a start with room")?;
        let mut load = self.rounds.start_load(std::slice::from_ref(&server.client));
        RoundRunner::wait_for_all_kinds(&load, random_duration(LOAD_MS))
            .await
            .context("before the disk was full")?;
        self.filler.fill(plan.free_space).await?;
        self.stay_full(&mut server, &load, stats).await?;
        if plan.restarts_while_full {
            let ops = self.terminate(server, load, plan.termination, stats).await?;
            server = self.start().await.context("a start on the full disk")?;
            self.rounds.compare(&server.client, round, &ops).await?;
            stats.startups_on_full_disk += 1;
            load = self.rounds.start_load(std::slice::from_ref(&server.client));
            self.stay_full(&mut server, &load, stats).await?;
        }
        self.filler.release().await?;
        let (before, since) = (load.shared.counts.snapshot(), Instant::now());
        RoundRunner::wait_for_all_kinds_since(&load, &before, RECOVERY_TIMEOUT)
            .await
            .context("with room again")?;
        stats.slowest_recovery = stats.slowest_recovery.max(since.elapsed());
        tokio::time::sleep(random_duration(LOAD_MS)).await;
        let ops = self.terminate(server, load, plan.termination, stats).await?;
        let server = self.start().await.context("a start with room again")?;
        self.rounds.check(&server.client, round, &ops).await?;
        self.rounds.check_retries(&server.client, round).await?;
        self.rounds.pause_watcher().await;
        server.kill().await
    }

    async fn start(&mut self) -> anyhow::Result<Server> {
        let server = Server::start(&self.launch).await?;
        self.rounds.watch(&server.client).await?;
        Ok(server)
    }

    /// Lets the load go on while the disk is full, and counts what succeeds.
    async fn stay_full(
        &mut self,
        server: &mut Server,
        load: &RunningLoad,
        stats: &mut DiskPressureStats,
    ) -> anyhow::Result<()> {
        let (before, expired) = (load.shared.counts.snapshot(), self.rounds.expired());
        let observed = health::monitor(&server.client, random_duration(FULL_MS)).await;
        if observed.is_err() {
            // An exit explains why no answer came. It may not be over yet.
            let _ = tokio::time::timeout(EXIT_TIMEOUT, server.process.wait()).await;
        }
        server.process.check_running().context("the server exited by itself on the full disk")?;
        let observed = observed?;
        stats.acknowledged.add_all(&load.shared.counts.since(&before));
        stats.expired += self.rounds.expired().saturating_sub(expired);
        stats.rejections_reported += observed.rejections_reported;
        self.rounds.violations.extend(observed.violation);
        Ok(())
    }

    /// Ends the server and the load, and returns its requests.
    async fn terminate(
        &mut self,
        mut server: Server,
        load: RunningLoad,
        termination: ServerExit,
        stats: &mut DiskPressureStats,
    ) -> anyhow::Result<Vec<Op>> {
        server.process.check_running().context("the server exited by itself")?;
        self.rounds.pause_watcher().await;
        let failures = load.shared.failures.lock().clone();
        let terminated_at = std::time::Instant::now();
        if termination == ServerExit::PowerCut {
            self.disk.cut_power().context("the file system cannot be shut down")?;
        }
        if termination == ServerExit::Shutdown {
            let status = server.stop().await?;
            anyhow::ensure!(status.success(), "the server ended with {status} on SIGTERM");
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

/// Failures, from before the server ended, that do not say that the write was not applied.
fn unknown_outcome_violations(failures: &[(u64, u16)], ops: &[Op]) -> Vec<String> {
    // Of a request with an idempotency key, the client repeats the attempts that fail, and the journal keeps it as unknown.
    let unknown =
        |op: &&Op| matches!(op.outcome, RequestOutcome::Unknown) && op.idempotency_key.is_none();
    let unknown: HashSet<u64> = ops.iter().filter(unknown).map(|op| op.id).collect();
    let wrong = failures
        .iter()
        .filter(|(op, status)| !health::is_rejection_status(*status) || unknown.contains(op));
    wrong.map(|(op, status)| format!("operation {op} was answered {status} while the server ran, and not refused as not_applied")).collect()
}
