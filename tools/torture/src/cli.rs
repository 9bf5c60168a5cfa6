//! The command line, which selects the tests to run and how often each fault is injected.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use clap::{Parser, Subcommand, ValueEnum};

use crate::setup::TortureSetup;
use crate::summary::{TortureSummary, print_line};
use crate::{
    archive, cluster, disk_pressure,
    eviction::{self, EvictionPlan},
    full_cache, full_disk, ha, histories, io_errors, kill, model, postgres, power_loss, queues,
    random, refill, soak, stalled_sync, sync_order,
};

#[derive(Debug, Parser)]
#[command(
    about = "Crash kvstore and inject faults to check durability and linearizability",
    after_help = "Exit codes: 0 if all tests passed, 1 if a guarantee was violated, 2 if the run \
        was aborted, 3 if a test could not run on this machine."
)]
pub(crate) struct TortureCli {
    #[command(subcommand)]
    command: TortureSubcommand,
    /// Path of the server binary [default: `kvstore` in the same directory as this program].
    #[arg(long, global = true)]
    binary: Option<PathBuf>,
    /// Run only this test. You can repeat this option.
    #[arg(long, global = true)]
    only: Vec<TortureTest>,
    /// Repeat the random choices of the run that printed this seed [default: random, or 1 for
    /// `cluster-mutants`].
    #[arg(long, global = true)]
    seed: Option<u64>,
}

#[derive(Debug, Subcommand)]
enum TortureSubcommand {
    /// Run a smoke test with a few faults per test, skipping power loss, refills and the archive.
    Short,
    /// Run all single-node tests, including power loss and the archive.
    Full {
        /// Number of times to kill the server (kill -9).
        #[arg(long, default_value_t = 200)]
        cycles: u32,
        /// Number of power losses to simulate.
        #[arg(long, default_value_t = 10)]
        power_cuts: u32,
        /// Number of histories to record and check for linearizability.
        #[arg(long, default_value_t = 20)]
        histories: u32,
        /// Number of times to fill the disk under load.
        #[arg(long, default_value_t = 100)]
        full_disks: u32,
        /// Number of times to delete half of a full disk and fill it again, and of rounds in which
        /// a full cache is refreshed.
        #[arg(long, default_value_t = 20)]
        refills: u32,
        /// Number of failure rounds for each archive type (bucket and directory). 22 rounds cover
        /// every scenario once.
        #[arg(long, default_value_t = 22)]
        archive_rounds: u32,
        /// Number of random points in time to restore from each archive.
        #[arg(long, default_value_t = 100)]
        archive_seconds: u32,
    },
    /// Test two nodes that share one PostgreSQL server and one Redis server, with process and
    /// network failures.
    Postgres(postgres::PostgresTortureCommand),
    /// Test failover by killing the primary of a PostgreSQL cluster that Patroni manages.
    Ha(ha::HaTortureCommand),
    /// Test a Raft cluster with node and network failures.
    Cluster(cluster::ClusterTortureCommand),
    /// Run a job queue while servers are killed and leadership changes. Meanwhile, other clients
    /// rename and delete collections to test the garbage collector.
    Queues(queues::QueuesTortureCommand),
    /// Run concurrent commands on a few nearly empty keys during faults, and check the replies
    /// against a sequential model.
    Model(model::ModelCommand),
    /// Reset single peer connections of a cluster, and count the jobs that a nearly empty queue
    /// loses or delivers twice.
    PeerResets(model::PeerResetsCommand),
    /// Run a cluster with one deliberate bug at a time, and check that every bug is detected.
    /// Requires a server built with the `mutants` feature.
    ClusterMutants(cluster::mutants::ClusterMutantsCommand),
    /// Run an application on a cluster for an hour while nodes fail, and check that nothing is lost
    /// and that latency and resource use stay level.
    Soak(soak::SoakCommand),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum TortureTest {
    Kill,
    Histories,
    SyncOrder,
    PowerLoss,
    IoErrors,
    StalledSync,
    FullDisk,
    DiskPressure,
    Refill,
    FullCache,
    Archive,
    ArchiveDirectory,
}

pub(crate) async fn run(cli: &TortureCli) -> anyhow::Result<TortureSummary> {
    random::set_seed(cli.seed.unwrap_or_else(|| match cli.command {
        TortureSubcommand::ClusterMutants(_) => 1,
        _ => rand::random::<u32>().into(),
    }));
    print_line(&format!("kvstore-torture: --seed {}", random::seed()));
    let scratch = tempfile::Builder::new()
        .prefix("kvstore-torture-")
        .tempdir()
        .context("cannot create a temporary directory")?;
    let setup = TortureSetup { binary: binary(cli)?, scratch: scratch.path().to_owned() };
    let mut summary = TortureSummary::default();
    let is_selected = |test| cli.only.is_empty() || cli.only.contains(&test);
    match &cli.command {
        TortureSubcommand::Short => {
            let repetitions = Repetitions {
                kills: 5,
                histories: 1,
                full_disks: 4,
                long_tests: None,
                stall: SHORT_STALL,
            };
            run_single_node_tests(&setup, &mut summary, is_selected, repetitions).await;
        }
        TortureSubcommand::Full {
            cycles,
            power_cuts,
            histories,
            full_disks,
            refills,
            archive_rounds,
            archive_seconds,
        } => {
            let repetitions = Repetitions {
                kills: *cycles,
                histories: *histories,
                full_disks: *full_disks,
                long_tests: Some(LongTests { power_cuts: *power_cuts, refills: *refills }),
                stall: LONG_STALL,
            };
            run_single_node_tests(&setup, &mut summary, is_selected, repetitions).await;
            for (test, name, location_kind) in [
                (TortureTest::Archive, "archive in a bucket", archive::LocationKind::Bucket),
                (
                    TortureTest::ArchiveDirectory,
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
        TortureSubcommand::Postgres(options) => postgres::run(&setup, options, &mut summary).await,
        TortureSubcommand::Cluster(options) => cluster::run(&setup, options, &mut summary).await,
        TortureSubcommand::Queues(options) => queues::run(&setup, options, &mut summary).await,
        TortureSubcommand::Model(options) => model::run(&setup, options, &mut summary).await,
        TortureSubcommand::PeerResets(options) => {
            summary.add("peer resets", model::run_resets(&setup, options.resets, None).await)
        }
        TortureSubcommand::ClusterMutants(options) => {
            summary.add("cluster mutants", cluster::mutants::run(&setup, options).await)
        }
        TortureSubcommand::Soak(options) => summary.add("soak", soak::run(&setup, options).await),
        TortureSubcommand::Ha(options) => {
            summary.add("failover under Patroni", ha::run(&setup, options).await)
        }
    }
    if summary.has_failed() {
        // The server logs and data are needed to find the cause.
        print_line(&format!("kept for inspection: {}", scratch.keep().display()));
    }
    Ok(summary)
}

/// How often each fault is injected, and how long a stalled sync lasts.
struct Repetitions {
    kills: u32,
    histories: u32,
    full_disks: u32,
    long_tests: Option<LongTests>,
    stall: Duration,
}

struct LongTests {
    power_cuts: u32,
    refills: u32,
}

const SHORT_STALL: Duration = Duration::from_secs(3);
const LONG_STALL: Duration = Duration::from_secs(45);

const SHORT_EVICTIONS: &[EvictionPlan] = &[EvictionPlan { disk: 1_400, written: 600, kept: 50 }];
/// Each run writes three times the size of its disk, and 30% of the larger disk must stay readable.
const LONG_EVICTIONS: &[EvictionPlan] = &[
    EvictionPlan { disk: 1_200, written: 3_600, kept: 16 },
    EvictionPlan { disk: 3_072, written: 9_216, kept: 922 },
];

async fn run_single_node_tests(
    setup: &TortureSetup,
    summary: &mut TortureSummary,
    is_selected: impl Fn(TortureTest) -> bool,
    repetitions: Repetitions,
) {
    if is_selected(TortureTest::Kill) {
        summary.add("kill -9", kill::run(setup, repetitions.kills).await);
    }
    if is_selected(TortureTest::Histories) {
        summary.add("histories", histories::run(setup, repetitions.histories).await);
    }
    if is_selected(TortureTest::SyncOrder) {
        summary.add("sync before acknowledgment", sync_order::run(setup).await);
    }
    if is_selected(TortureTest::IoErrors) {
        summary.add("I/O errors", io_errors::run(setup).await);
    }
    if is_selected(TortureTest::StalledSync) {
        summary.add("stalled sync", stalled_sync::run(setup, repetitions.stall).await);
    }
    if is_selected(TortureTest::FullDisk) {
        summary.add("full disk", full_disk::run(setup).await);
        let plans = if repetitions.long_tests.is_some() { LONG_EVICTIONS } else { SHORT_EVICTIONS };
        for plan in plans {
            summary.add("full disk with eviction", eviction::run(setup, *plan).await);
        }
    }
    if is_selected(TortureTest::DiskPressure) {
        summary
            .add("full disk under load", disk_pressure::run(setup, repetitions.full_disks).await);
    }
    let Some(LongTests { power_cuts, refills }) = repetitions.long_tests else { return };
    if is_selected(TortureTest::Refill) {
        summary.add("filling and freeing the disk", refill::run(setup, refills).await);
    }
    if is_selected(TortureTest::FullCache) {
        for (name, nodes) in [("full cache on a single node", 1), ("full cache on a cluster", 3)] {
            summary.add(name, full_cache::run(setup, nodes, refills).await);
        }
    }
    if is_selected(TortureTest::PowerLoss) {
        summary.add("power loss", power_loss::run(setup, power_cuts).await);
    }
}

fn binary(cli: &TortureCli) -> anyhow::Result<PathBuf> {
    let binary = match &cli.binary {
        Some(binary) => binary.clone(),
        None => std::env::current_exe()?.with_file_name("kvstore"),
    };
    anyhow::ensure!(
        binary.is_file(),
        "no server binary at {}; build it, or specify its path with --binary",
        binary.display()
    );
    Ok(std::path::absolute(binary)?)
}
