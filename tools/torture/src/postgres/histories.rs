//! Linearizability of two nodes over PostgreSQL, with and without a cache: histories are recorded through both nodes while processes
//! crash and network links fail (partitions).

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use rand::seq::SliceRandom as _;
use tokio::time::Instant;

use super::deployment::{Cache, Database, Deployment};
use super::injected_fault::InjectedFault;
use crate::histories::{Coverage, Recording, Span, Tally, plan, random};
use crate::summary::{Report, say};

/// The minimum length of a history.
const HISTORY: Duration = Duration::from_secs(20);

/// The length of a fault, and the time between two faults.
const FAULT_MS: std::ops::Range<u64> = 300..2_500;
const BETWEEN_MS: std::ops::Range<u64> = 300..1_500;

const COVERAGE_MIN: Coverage = Coverage { successes: 1_000, during_faults: 100 };

/// The number of histories between two progress messages.
const PROGRESS_EVERY: u32 = 10;

pub(super) async fn run(
    deployment: &mut Deployment,
    cache: Cache,
    histories: u32,
    keep: &Path,
) -> anyhow::Result<Report> {
    let (mut faults, mut tally, mut injected) = (Vec::new(), Tally::default(), BTreeMap::new());
    for history in 1..=histories {
        let recording = Recording::start(plan(deployment.clients(), history)?);
        let spans = inject_faults(
            deployment,
            &planned(deployment, cache, history)?,
            &recording,
            &mut injected,
        )
        .await?;
        let record = recording.end().await;
        tally.add(record.judge(
            &spans,
            COVERAGE_MIN,
            &keep.join(format!("history-{history}.txt")),
            &mut faults,
        ));
        if !faults.is_empty() {
            break;
        }
        if history % PROGRESS_EVERY == 0 {
            say(&format!("histories: {history} of {histories}"));
        }
    }
    let injected: Vec<String> =
        injected.iter().map(|(fault, times)| format!("{fault} {times} times")).collect();
    Ok(Report::of(
        faults,
        format!("{}; {}; all are linearizable", tally.text(), injected.join(", ")),
    ))
}

/// The faults of a history: with a cache all faults of Redis, otherwise those of the nodes; and one more, chosen at random.
fn planned(
    deployment: &Deployment,
    cache: Cache,
    history: u32,
) -> anyhow::Result<Vec<InjectedFault>> {
    let mut planned = if cache == Cache::Off {
        InjectedFault::NODES.to_vec()
    } else {
        InjectedFault::REDIS.to_vec()
    };
    planned.push(match (&deployment.database, history % 3) {
        (Database::Given, _) | (_, 0) => InjectedFault::one_of(&InjectedFault::NODES)?,
        (Database::Started(_), _) => InjectedFault::one_of(&InjectedFault::POSTGRES)?,
    });
    planned.shuffle(&mut rand::rng());
    Ok(planned)
}

async fn inject_faults(
    deployment: &mut Deployment,
    planned: &[InjectedFault],
    recording: &Recording,
    injected: &mut BTreeMap<InjectedFault, u32>,
) -> anyhow::Result<Vec<Span>> {
    let began = Instant::now();
    let mut spans = Vec::new();
    for fault in planned {
        tokio::time::sleep(random(BETWEEN_MS)).await;
        let from = recording.now();
        fault.inject(deployment, FAULT_MS).await?;
        spans.push(Span { from, to: recording.now() });
        *injected.entry(*fault).or_default() += 1;
    }
    tokio::time::sleep(HISTORY.saturating_sub(began.elapsed()).max(random(BETWEEN_MS))).await;
    Ok(spans)
}
