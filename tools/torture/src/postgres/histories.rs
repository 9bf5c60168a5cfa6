//! Tests the linearizability of two nodes on PostgreSQL, with or without a cache. Histories are
//! recorded through both nodes while processes crash and the network is partitioned.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use rand::seq::SliceRandom as _;
use tokio::time::Instant;

use super::deployment::{CacheMode, PostgresDeployment};
use super::injected_fault::InjectedFault;
use crate::histories::{Coverage, FaultSpan, HistoryStats, Recording, plan, random_duration};
use crate::random;
use crate::server::http_clients;
use crate::summary::{TestReport, print_line};

/// The minimum duration of a history.
const MIN_HISTORY_DURATION: Duration = Duration::from_secs(20);

/// The duration of a fault.
const FAULT_MS: std::ops::Range<u64> = 300..2_500;
const FAULT_INTERVAL_MS: std::ops::Range<u64> = 300..1_500;

const COVERAGE_MIN: Coverage = Coverage { successes: 1_000, during_faults: 100 };

/// The number of histories between two progress messages.
const PROGRESS_EVERY: u32 = 10;

pub(super) async fn run(
    deployment: &mut PostgresDeployment,
    cache: CacheMode,
    histories: u32,
    output_dir: &Path,
) -> anyhow::Result<TestReport> {
    let (mut violations, mut stats, mut injected) =
        (Vec::new(), HistoryStats::default(), BTreeMap::new());
    for history in 1..=histories {
        let recording = Recording::start(plan(http_clients(&deployment.nodes), history)?);
        let spans = inject_faults(
            deployment,
            &plan_faults(deployment, cache, history)?,
            &recording,
            &mut injected,
        )
        .await?;
        let record = recording.finish().await;
        stats.add(record.verify(
            &spans,
            COVERAGE_MIN,
            &output_dir.join(format!("history-{history}.txt")),
            &mut violations,
        ));
        if !violations.is_empty() {
            break;
        }
        if history % PROGRESS_EVERY == 0 {
            print_line(&format!("histories: {history} of {histories}"));
        }
    }
    let injected: Vec<String> =
        injected.iter().map(|(fault, times)| format!("{fault} {times} times")).collect();
    Ok(TestReport::new(
        violations,
        format!("{}; {}; all are linearizable", stats.summary(), injected.join(", ")),
    ))
}

/// Returns the faults for one history. If the cache is enabled, the list contains every Redis
/// fault, and otherwise it contains every node fault. One random node or PostgreSQL fault is added
/// in both cases.
fn plan_faults(
    deployment: &PostgresDeployment,
    cache: CacheMode,
    history: u32,
) -> anyhow::Result<Vec<InjectedFault>> {
    let mut planned_faults = if cache == CacheMode::Off {
        InjectedFault::NODES.to_vec()
    } else {
        InjectedFault::REDIS.to_vec()
    };
    planned_faults.push(match (deployment.is_external(), history % 3) {
        (true, _) | (_, 0) => InjectedFault::one_of(&InjectedFault::NODES)?,
        (false, _) => InjectedFault::one_of(&InjectedFault::POSTGRES)?,
    });
    planned_faults.shuffle(&mut random::rng());
    Ok(planned_faults)
}

async fn inject_faults(
    deployment: &mut PostgresDeployment,
    planned_faults: &[InjectedFault],
    recording: &Recording,
    injected: &mut BTreeMap<InjectedFault, u32>,
) -> anyhow::Result<Vec<FaultSpan>> {
    let started_at = Instant::now();
    let mut spans = Vec::new();
    for fault in planned_faults {
        tokio::time::sleep(random_duration(FAULT_INTERVAL_MS)).await;
        let from = recording.now();
        fault.inject(deployment, FAULT_MS).await?;
        spans.push(FaultSpan { from, to: recording.now() });
        *injected.entry(*fault).or_default() += 1;
    }
    tokio::time::sleep(
        MIN_HISTORY_DURATION
            .saturating_sub(started_at.elapsed())
            .max(random_duration(FAULT_INTERVAL_MS)),
    )
    .await;
    Ok(spans)
}
