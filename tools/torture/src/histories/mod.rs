//! Linearizability test of a single server: concurrent clients record histories while the server is killed (SIGKILL) and paused
//! (SIGSTOP), and the checker in `linear` verifies them. As a self-test, the checker must reject a history of two separate stores
//! (split brain).

mod choose;
mod record;
mod recorder;
mod send;
mod verdict;

use std::time::Duration;

use kvstore_client::Client;
use kvstore_testkit::{Launch, Signal};
use kvstore_types::Key;
use rand::Rng as _;
use tokio::time::Instant;

use crate::linear;
use crate::server::Server;
use crate::setup::Setup;
use crate::summary::{Report, say};
pub(crate) use record::Plan;
pub(crate) use recorder::Recording;
pub(crate) use verdict::{Coverage, Span, Tally};

/// Concurrent tasks and their keys. There are few keys, so that operations conflict.
const TASKS: u32 = 12;
const KEYS: usize = 4;
const PAUSE_MAX: Duration = Duration::from_millis(4);

/// The number of faults of each kind in a history.
const KILLS: usize = 3;
const STOPS: usize = 3;

/// The time between two faults.
const BETWEEN_MS: std::ops::Range<u64> = 300..1_200;

/// The length of a pause. It is shorter than the time-out of a request, so that requests survive it.
const STOPPED_MS: std::ops::Range<u64> = 100..1_500;

const COVERAGE_MIN: Coverage = Coverage { successes: 1_000, during_faults: 100 };

/// The number of histories between two progress messages.
const PROGRESS_EVERY: u32 = 10;

pub(crate) async fn run(setup: &Setup, histories: u32) -> anyhow::Result<Report> {
    let mut faults = Vec::new();
    detect_split_brain(setup, &mut faults).await?;
    let mut tally = Tally::default();
    let launch = setup.launch("histories")?;
    let mut server = Server::start(&launch).await?;
    for history in 1..=histories {
        let plan = plan(vec![server.client.clone()], history)?;
        let recording = Recording::start(plan);
        let from = recording.now();
        server = inject_faults(&launch, server).await?;
        let span = Span { from, to: recording.now() };
        let record = recording.end().await;
        tally.add(record.judge(
            &[span],
            COVERAGE_MIN,
            &setup.scratch.join(format!("history-{history}.txt")),
            &mut faults,
        ));
        if !faults.is_empty() {
            break;
        }
        if history % PROGRESS_EVERY == 0 {
            say(&format!("histories: {history} of {histories}"));
        }
    }
    server.stop().await?;
    let counted = format!(
        "{}; in each {KILLS} kills and {STOPS} pauses; all are linearizable; the split brain of the self-test was detected",
        tally.text()
    );
    Ok(Report::of(faults, counted))
}

/// A plan with new keys, which no other history uses, in this run or another one.
pub(crate) fn plan(clients: Vec<Client>, history: u32) -> anyhow::Result<Plan> {
    let run: u32 = rand::random();
    let keys = (0..KEYS)
        .map(|key| Key::new(&format!("history-{run:08x}-{history}/key-{key}")))
        .collect::<Result<Vec<_>, _>>()?;
    Ok(Plan { clients, keys, tasks: TASKS, pause_max: PAUSE_MAX })
}

/// Kills and pauses the server in a random order, with time between the faults.
async fn inject_faults(launch: &Launch, mut server: Server) -> anyhow::Result<Server> {
    let (mut kills, mut stops) = (KILLS, STOPS);
    while kills + stops > 0 {
        tokio::time::sleep(random(BETWEEN_MS)).await;
        if rand::rng().random_range(0..kills + stops) < kills {
            kills -= 1;
            server.kill().await?;
            server = Server::start(launch).await?;
        } else {
            stops -= 1;
            server.process.signal(Signal::STOP)?;
            tokio::time::sleep(random(STOPPED_MS)).await;
            server.process.signal(Signal::CONT)?;
        }
    }
    tokio::time::sleep(random(BETWEEN_MS)).await;
    Ok(server)
}

/// A random duration within this range of milliseconds.
pub(crate) fn random(milliseconds: std::ops::Range<u64>) -> Duration {
    Duration::from_millis(rand::rng().random_range(milliseconds))
}

/// The number of operations after which two stores must have contradicted each other, and the time-out for them.
const SPLIT_BRAIN_OPERATIONS: usize = 400;
const SPLIT_BRAIN_MAX: Duration = Duration::from_secs(20);

/// A self-test of the checker: it must reject a history in which clients use two separate stores as if they were one.
async fn detect_split_brain(setup: &Setup, faults: &mut Vec<String>) -> anyhow::Result<()> {
    let mut servers = Vec::new();
    for name in ["apart-1", "apart-2"] {
        servers.push(Server::start(&setup.launch(name)?).await?);
    }
    let recording =
        Recording::start(plan(servers.iter().map(|server| server.client.clone()).collect(), 0)?);
    let deadline = Instant::now() + SPLIT_BRAIN_MAX;
    while recording.answered() < SPLIT_BRAIN_OPERATIONS {
        anyhow::ensure!(
            Instant::now() < deadline,
            "two servers answered {} requests in {SPLIT_BRAIN_MAX:?}",
            recording.answered()
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    if linear::check(&recording.end().await.operations).is_empty() {
        faults.push(
            "the checker accepted a split brain (two separate stores): the checker is broken"
                .to_owned(),
        );
    }
    for server in servers {
        server.stop().await?;
    }
    Ok(())
}
