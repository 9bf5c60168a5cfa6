//! Tests failover of a PostgreSQL cluster that Patroni manages. The primary is killed repeatedly
//! under load. No acknowledged write may be lost, and writes must resume within a time limit. A
//! watcher on each node must receive every change, unless the feed rejects the watcher's cursor
//! with 410 Gone. The test runs the deployment in `examples/patroni`, so it also tests that
//! example.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;
use kvstore_client::{Client, Retries};
use tokio::task::block_in_place;
use tokio::time::Instant;

use crate::feed::NodeWatchers;
use crate::histories::{self, Coverage, FaultSpan, HistoryStats, Recording};
use crate::journal::longest_write_outage;
use crate::round::RoundRunner;
use crate::setup::TortureSetup;
use crate::summary::{TestReport, print_line};
use crate::watcher::OnLostCursor;

/// Options for the `ha` subcommand.
#[derive(Debug, Args)]
pub(crate) struct HaTortureCommand {
    /// Number of times to kill the primary.
    #[arg(long, default_value_t = 10)]
    failovers: u32,
    /// Script that starts the deployment and kills its primary.
    #[arg(long, default_value = "examples/patroni/run.sh")]
    script: PathBuf,
}

/// The longest acceptable write outage after the primary is killed. It allows 30 s for Patroni's
/// failover and 2 s for kvstore to reconnect.
const MAX_WRITE_OUTAGE: Duration = Duration::from_secs(32);

/// How long to wait for all kinds of writes to succeed again. It exceeds [`MAX_WRITE_OUTAGE`] so
/// that a slow recovery is still measured.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);

/// How long the load runs before the primary is killed and after recovery.
const LOAD_MS: std::ops::Range<u64> = 1_000..3_000;

const COVERAGE_MIN: Coverage = Coverage { successes: 300, during_faults: 10 };

pub(crate) async fn run(
    setup: &TortureSetup,
    options: &HaTortureCommand,
) -> anyhow::Result<TestReport> {
    let deployment = PatroniDeployment::start(setup, &options.script)?;
    let clients = deployment.clients()?;
    let mut rounds = RoundRunner::default();
    rounds.node_watchers = Some(NodeWatchers::start(&clients, OnLostCursor::Resyncs).await?);
    let mut test = FailoverTest {
        deployment,
        clients,
        rounds,
        history_stats: HistoryStats::default(),
        longest_outage: Duration::ZERO,
    };
    for failover in 1..=options.failovers {
        test.failover(failover, &setup.scratch).await?;
        if !test.rounds.violations.is_empty() {
            break;
        }
    }
    test.rounds.finish_node_watchers().await;
    let summary = format!(
        "{} failovers, writes resumed within {:.1?}; {}; {}",
        options.failovers,
        test.longest_outage,
        test.rounds.summary(),
        test.history_stats.summary()
    );
    let mut node = setup.launch("audited")?;
    node.environment.extend([
        ("KVSTORE_STORAGE", "postgres".into()),
        ("KVSTORE_DATABASE_URL", test.deployment.database_url().into()),
    ]);
    Ok(TestReport::new(test.rounds.violations, summary).audited(&[node]))
}

struct FailoverTest {
    deployment: PatroniDeployment,
    clients: Vec<Client>,
    rounds: RoundRunner,
    history_stats: HistoryStats,
    /// The longest write outage so far.
    longest_outage: Duration,
}

impl FailoverTest {
    async fn failover(&mut self, failover: u32, output_dir: &Path) -> anyhow::Result<()> {
        let load = self.rounds.start_load(&self.clients);
        let recording = Recording::start(histories::plan(self.clients.clone(), failover)?);
        RoundRunner::wait_for_all_kinds(&load, histories::random_duration(LOAD_MS)).await?;
        let from = recording.now();
        let killed_at = std::time::Instant::now();
        let killed = self.deployment.run(&["kill-primary"])?;
        let before = load.shared.counts.snapshot();
        RoundRunner::wait_for_all_kinds_since(&load, &before, RECOVERY_TIMEOUT).await?;
        tokio::time::sleep(histories::random_duration(LOAD_MS)).await;
        let span = FaultSpan { from, to: recording.now() };
        let ops = self.rounds.drain_load(load).await?;
        let violations = &mut self.rounds.violations;
        self.history_stats.add(recording.finish().await.verify(
            &[span],
            COVERAGE_MIN,
            &output_dir.join(format!("failover-{failover}.txt")),
            violations,
        ));
        let outage = longest_write_outage(&ops, killed_at);
        print_line(&format!(
            "failover {failover}: killed {killed}, writes resumed after {outage:.1?}"
        ));
        if outage > MAX_WRITE_OUTAGE {
            self.rounds.violations.push(format!(
                "failover {failover}: no write succeeded for {outage:.1?}; the limit is \
                 {MAX_WRITE_OUTAGE:?}"
            ));
        }
        self.longest_outage = self.longest_outage.max(outage);
        let reader =
            self.clients.get(failover as usize % self.clients.len().max(1)).context("no nodes")?;
        self.rounds.check(reader, failover, &ops).await?;
        self.rounds.check_retries(reader, failover).await?;
        self.deployment.run(&["revive", &killed])?;
        Ok(())
    }
}

/// The deployment from the example. Dropping it stops all processes.
struct PatroniDeployment {
    script: PathBuf,
    binary: PathBuf,
    dir: PathBuf,
    port: u16,
}

/// The number of consecutive ports that the script uses.
const PORT_COUNT: u16 = 100;

impl PatroniDeployment {
    fn start(setup: &TortureSetup, script: &Path) -> anyhow::Result<PatroniDeployment> {
        let script = std::path::absolute(script)?;
        anyhow::ensure!(
            script.is_file(),
            "{} does not exist; run from the repository root, or specify the script with --script",
            script.display()
        );
        // Do not use the scratch directory, because the servers run as another user who cannot
        // access it.
        let dir = tempfile::Builder::new().prefix("kvstore-ha-").tempdir()?.keep();
        let port = kvstore_testkit::free_ports(PORT_COUNT)?;
        let deployment = PatroniDeployment { script, binary: setup.binary.clone(), dir, port };
        let started_at = Instant::now();
        deployment.run(&["up"])?;
        print_line(&format!(
            "started three PostgreSQL servers under Patroni and two nodes in {:.1?}",
            started_at.elapsed()
        ));
        Ok(deployment)
    }

    fn clients(&self) -> anyhow::Result<Vec<Client>> {
        [1, 2]
            .into_iter()
            .map(|node| {
                Ok(Client::new(&format!("http://127.0.0.1:{}", self.port + node), None)?
                    .with_retries(Retries::KeyedWrites))
            })
            .collect()
    }

    fn database_url(&self) -> String {
        format!("postgres://postgres:example-superuser@127.0.0.1:{}/kvstore", self.port + 32)
    }

    /// Runs the script and returns its output.
    fn run(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let output = block_in_place(|| self.call(arguments))?;
        let stdout = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        if !output.status.success() {
            bail!(
                "{} {}: {stdout} {}",
                self.script.display(),
                arguments.join(" "),
                String::from_utf8_lossy(&output.stderr).trim()
            );
        }
        Ok(stdout)
    }

    fn call(&self, arguments: &[&str]) -> std::io::Result<Output> {
        let mut command = Command::new(&self.script);
        command.args(arguments).env("KVSTORE", &self.binary).env("EXAMPLE_DIR", &self.dir);
        command.env("EXAMPLE_PORT", self.port.to_string()).output()
    }
}

impl Drop for PatroniDeployment {
    fn drop(&mut self) {
        if let Err(error) = self.run(&["clean"]) {
            print_line(&format!("cannot stop the deployment: {error:#}"));
        }
    }
}
