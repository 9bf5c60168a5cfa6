//! Tests the linearizability of a single server. Concurrent clients record histories while the
//! server is killed (SIGKILL) and paused (SIGSTOP), and the checker in `linear` verifies them. As a
//! self-test, the checker must reject a history recorded against two separate stores (split brain).

mod choose;
mod record;
mod recorder;
mod send;
mod verdict;

use std::time::Duration;

use kvstore_client::Client;
use kvstore_testkit::{LaunchConfig, Signal};
use kvstore_types::Key;
use rand::RngExt as _;
use tokio::time::Instant;

use crate::linear;
use crate::random;
use crate::server::ServerUnderTest;
use crate::setup::TortureSetup;
use crate::summary::{TestReport, print_line};
pub(crate) use record::RecordingPlan;
pub(crate) use recorder::Recording;
pub(crate) use verdict::{Coverage, FaultSpan, HistoryStats};

/// The number of concurrent tasks. They share only a few keys so that operations conflict.
const TASKS: u32 = 12;
const KEYS: usize = 4;
const CLIENT_PAUSE_MAX: Duration = Duration::from_millis(4);

/// The number of faults of each kind in a history.
const KILLS: usize = 3;
const PAUSES: usize = 3;

/// The time between two faults.
const FAULT_INTERVAL_MS: std::ops::Range<u64> = 300..1_200;

/// The duration of a pause. It is shorter than the request timeout so that requests survive it.
const SERVER_PAUSE_MS: std::ops::Range<u64> = 100..1_500;

const COVERAGE_MIN: Coverage = Coverage { successes: 1_000, during_faults: 100 };

/// The number of histories between two progress messages.
const PROGRESS_EVERY: u32 = 10;

pub(crate) async fn run(setup: &TortureSetup, histories: u32) -> anyhow::Result<TestReport> {
    let mut violations = Vec::new();
    detect_split_brain(setup, &mut violations).await?;
    let mut stats = HistoryStats::default();
    let launch = setup.launch("histories")?;
    let mut server = ServerUnderTest::start(&launch).await?;
    for history in 1..=histories {
        let plan = plan(vec![server.client.clone()], history)?;
        let recording = Recording::start(plan);
        let from = recording.now();
        server = inject_faults(&launch, server).await?;
        let span = FaultSpan { from, to: recording.now() };
        let record = recording.finish().await;
        stats.add(record.verify(
            &[span],
            COVERAGE_MIN,
            &setup.scratch.join(format!("history-{history}.txt")),
            &mut violations,
        ));
        if !violations.is_empty() {
            break;
        }
        if history % PROGRESS_EVERY == 0 {
            print_line(&format!("histories: {history} of {histories}"));
        }
    }
    server.stop().await?;
    let summary = format!(
        "{}; {KILLS} kills and {PAUSES} pauses per history; all are linearizable; the self-test \
         detected its split brain",
        stats.summary()
    );
    Ok(TestReport::new(violations, summary).audited(&[launch]))
}

/// Returns a plan with unique keys that no other history uses, even in another run.
pub(crate) fn plan(clients: Vec<Client>, history: u32) -> anyhow::Result<RecordingPlan> {
    let run_id: u32 = rand::random();
    let keys = (0..KEYS)
        .map(|key| Key::new(&format!("history-{run_id:08x}-{history}/key-{key}")))
        .collect::<Result<Vec<_>, _>>()?;
    Ok(RecordingPlan { clients, keys, tasks: TASKS, pause_max: CLIENT_PAUSE_MAX })
}

/// Kills and pauses the server in random order, waiting between the faults.
async fn inject_faults(
    launch: &LaunchConfig,
    mut server: ServerUnderTest,
) -> anyhow::Result<ServerUnderTest> {
    let (mut kills, mut pauses) = (KILLS, PAUSES);
    while kills + pauses > 0 {
        tokio::time::sleep(random_duration(FAULT_INTERVAL_MS)).await;
        if random::rng().random_range(0..kills + pauses) < kills {
            kills -= 1;
            server.kill().await?;
            server = ServerUnderTest::start(launch).await?;
        } else {
            pauses -= 1;
            server.process.signal(Signal::STOP)?;
            tokio::time::sleep(random_duration(SERVER_PAUSE_MS)).await;
            server.process.signal(Signal::CONT)?;
        }
    }
    tokio::time::sleep(random_duration(FAULT_INTERVAL_MS)).await;
    Ok(server)
}

/// Returns a random duration within a range of milliseconds.
pub(crate) fn random_duration(milliseconds: std::ops::Range<u64>) -> Duration {
    Duration::from_millis(random::rng().random_range(milliseconds))
}

/// The number of operations within which two separate stores must contradict each other.
const SPLIT_BRAIN_OPERATIONS: usize = 400;
const SPLIT_BRAIN_TIMEOUT: Duration = Duration::from_secs(20);

/// Tests the checker itself. It must reject a history in which clients use two separate stores as
/// if they were one.
async fn detect_split_brain(
    setup: &TortureSetup,
    violations: &mut Vec<String>,
) -> anyhow::Result<()> {
    let mut servers = Vec::new();
    for name in ["apart-1", "apart-2"] {
        servers.push(ServerUnderTest::start(&setup.launch(name)?).await?);
    }
    let recording =
        Recording::start(plan(servers.iter().map(|server| server.client.clone()).collect(), 0)?);
    let deadline = Instant::now() + SPLIT_BRAIN_TIMEOUT;
    while recording.success_count() < SPLIT_BRAIN_OPERATIONS {
        anyhow::ensure!(
            Instant::now() < deadline,
            "the two servers completed only {} requests in {SPLIT_BRAIN_TIMEOUT:?}",
            recording.success_count()
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    if linear::check(&recording.finish().await.operations).is_empty() {
        violations.push(
            "the checker is broken: it accepted a history of two separate stores (split brain)"
                .to_owned(),
        );
    }
    for server in servers {
        server.stop().await?;
    }
    Ok(())
}
