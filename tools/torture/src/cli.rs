//! The command line: selects the fault-injection tests to run, and how often each fault is injected.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use clap::{Parser, Subcommand, ValueEnum};

use crate::setup::Setup;
use crate::summary::{Summary, print_line};
use crate::{
    archive, cluster, disk_pressure, full_disk, ha, histories, io_errors, kill, kill_pipelines,
    postgres, power_loss, stalled_sync, sync_order,
};

#[derive(Debug, Parser)]
#[command(
    about = "Fault-injection tests: crashes kvstore, and checks durability and linearizability",
    after_help = "Exit codes: 0 all passed; 1 a guarantee was violated; 2 the run was aborted; 3 something could not run here."
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    command: Command,
    /// The server's binary [default: the one beside this program].
    #[arg(long, global = true)]
    binary: Option<PathBuf>,
    /// Run this test only; may be repeated.
    #[arg(long, global = true)]
    only: Vec<Test>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// A smoke test: all tests but power loss and the archive, with a few faults each.
    Short,
    /// All tests, power loss included.
    Full {
        /// How many times the server is killed (kill -9).
        #[arg(long, default_value_t = 200)]
        cycles: u32,
        /// How many power losses are simulated.
        #[arg(long, default_value_t = 10)]
        power_cuts: u32,
        /// How many histories are recorded and checked for linearizability.
        #[arg(long, default_value_t = 20)]
        histories: u32,
        /// How many times the disk runs full under load.
        #[arg(long, default_value_t = 100)]
        full_disks: u32,
        /// How many rounds of failures an archive goes through, in a bucket and in a directory; 22 have each kind once.
        #[arg(long, default_value_t = 22)]
        archive_rounds: u32,
        /// How many random seconds are restored from each.
        #[arg(long, default_value_t = 100)]
        archive_seconds: u32,
    },
    /// Two nodes over one PostgreSQL and one Redis; processes and network links fail.
    Postgres(postgres::Options),
    /// Failover of a PostgreSQL cluster under Patroni: its primary is killed.
    Ha(ha::Options),
    /// A cluster; its nodes and the links between them fail.
    Cluster(cluster::Options),
    /// A cluster whose servers have a deliberate fault, one after the other: all must be caught. They need a build with the feature `mutants`.
    ClusterMutants(cluster::mutants::Options),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Test {
    Kill,
    KillPipelines,
    Histories,
    SyncOrder,
    PowerLoss,
    IoErrors,
    StalledSync,
    FullDisk,
    DiskPressure,
    Archive,
    ArchiveDirectory,
}

pub(crate) async fn run(cli: &Cli) -> anyhow::Result<Summary> {
    let scratch = tempfile::Builder::new()
        .prefix("kvstore-torture-")
        .tempdir()
        .context("no temporary directory")?;
    let setup = Setup { binary: binary(cli)?, scratch: scratch.path().to_owned() };
    let mut summary = Summary::default();
    let is_selected = |test| cli.only.is_empty() || cli.only.contains(&test);
    match &cli.command {
        Command::Short => {
            let repetitions = Repetitions {
                kills: 5,
                power_cuts: None,
                histories: 1,
                full_disks: 4,
                stall: SHORT_STALL,
            };
            run_single_node_tests(&setup, &mut summary, is_selected, repetitions).await;
        }
        Command::Full {
            cycles,
            power_cuts,
            histories,
            full_disks,
            archive_rounds,
            archive_seconds,
        } => {
            let repetitions = Repetitions {
                kills: *cycles,
                power_cuts: Some(*power_cuts),
                histories: *histories,
                full_disks: *full_disks,
                stall: LONG_STALL,
            };
            run_single_node_tests(&setup, &mut summary, is_selected, repetitions).await;
            for (test, name, location_kind) in [
                (Test::Archive, "archive in a bucket", archive::LocationKind::Bucket),
                (
                    Test::ArchiveDirectory,
                    "archive in a directory",
                    archive::LocationKind::Directory,
                ),
            ] {
                if is_selected(test) {
                    summary.add(
                        name,
                        archive::run(&setup, location_kind, *archive_rounds, *archive_seconds)
                            .await,
                    );
                }
            }
        }
        Command::Postgres(options) => postgres::run(&setup, options, &mut summary).await,
        Command::Cluster(options) => cluster::run(&setup, options, &mut summary).await,
        Command::ClusterMutants(options) => {
            summary.add("mutants of a cluster", cluster::mutants::run(&setup, options).await)
        }
        Command::Ha(options) => {
            summary.add("failover under Patroni", ha::run(&setup, options).await)
        }
    }
    if summary.has_failed() {
        // The logs and the data of the servers are needed to find the cause.
        print_line(&format!("kept for inspection: {}", scratch.keep().display()));
    }
    Ok(summary)
}

/// How often each fault is injected, and how long a sync stalls.
struct Repetitions {
    kills: u32,
    power_cuts: Option<u32>,
    histories: u32,
    full_disks: u32,
    stall: Duration,
}

const SHORT_STALL: Duration = Duration::from_secs(3);
const LONG_STALL: Duration = Duration::from_secs(45);

async fn run_single_node_tests(
    setup: &Setup,
    summary: &mut Summary,
    is_selected: impl Fn(Test) -> bool,
    repetitions: Repetitions,
) {
    if is_selected(Test::Kill) {
        summary.add("kill -9", kill::run(setup, repetitions.kills).await);
    }
    if is_selected(Test::KillPipelines) {
        summary.add(
            "kill -9 under Redis's protocol",
            kill_pipelines::run(setup, repetitions.kills.div_ceil(4)).await,
        );
    }
    if is_selected(Test::Histories) {
        summary.add("histories", histories::run(setup, repetitions.histories).await);
    }
    if is_selected(Test::SyncOrder) {
        summary.add("sync before answer", sync_order::run(setup).await);
    }
    if is_selected(Test::IoErrors) {
        summary.add("I/O errors", io_errors::run(setup).await);
    }
    if is_selected(Test::StalledSync) {
        summary.add("a sync that stalls", stalled_sync::run(setup, repetitions.stall).await);
    }
    if is_selected(Test::FullDisk) {
        summary.add("full disk", full_disk::run(setup).await);
    }
    if is_selected(Test::DiskPressure) {
        summary
            .add("full disk under load", disk_pressure::run(setup, repetitions.full_disks).await);
    }
    if let Some(cuts) = repetitions.power_cuts.filter(|_| is_selected(Test::PowerLoss)) {
        summary.add("power loss", power_loss::run(setup, cuts).await);
    }
}

fn binary(cli: &Cli) -> anyhow::Result<PathBuf> {
    let binary = match &cli.binary {
        Some(binary) => binary.clone(),
        None => std::env::current_exe()?.with_file_name("kvstore"),
    };
    anyhow::ensure!(
        binary.is_file(),
        "there is no server at {}; build it, or name it with --binary",
        binary.display()
    );
    Ok(std::path::absolute(binary)?)
}
