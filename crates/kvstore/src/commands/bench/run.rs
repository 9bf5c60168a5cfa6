//! Runs a workload. Each connection performs operations sequentially until the pacer ends the run.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::Context;
use indicatif::ProgressBar;
use kvstore_client::Client;
use parking_lot::Mutex;
use rand::{SeedableRng, rngs::StdRng};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::{
    distribution::KeyChooser,
    kind_report::format_micros,
    operation::perform,
    pacer::{Pacer, RunLimit},
    records::BenchRecords,
    stats::{BenchOutcome, BenchStats},
    workload::Workload,
};

/// The interval between progress updates.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// How long a connection backs off after a failed operation.
const ERROR_BACKOFF: Duration = Duration::from_millis(50);

#[derive(Debug, Clone)]
pub(super) struct BenchPlan {
    pub(super) workload: Workload,
    pub(super) chooser: KeyChooser,
    pub(super) records: Arc<BenchRecords>,
    pub(super) limit: RunLimit,
    /// Operations per second in an open loop, or `None` in a closed loop.
    pub(super) rate: Option<f64>,
    pub(super) seed: u64,
}

impl BenchPlan {
    /// Runs the workload until it finishes or is stopped, then waits for in-flight operations.
    pub(super) async fn run(
        &self,
        clients: &[Client],
        bar: &ProgressBar,
        stop: &CancellationToken,
    ) -> anyhow::Result<BenchOutcome> {
        let stats = Arc::new(Mutex::new(BenchStats::new(self.workload.mix())?));
        let pacer = Pacer::start(self.limit, self.rate, clients.len())?;

        let mut workers = self.spawn_connections(clients, &pacer, &stats);
        self.supervise(&mut workers, &pacer, &stats, bar, stop).await?;

        let elapsed = pacer.elapsed();
        let unsent = pacer.unsent();
        let stats = stats.lock().clone();
        Ok(BenchOutcome { stats, elapsed, unsent })
    }

    /// Starts one task for each client. Every task has its own seed, so that the connections do not
    /// all perform the same operations.
    fn spawn_connections(
        &self,
        clients: &[Client],
        pacer: &Arc<Pacer>,
        stats: &Arc<Mutex<BenchStats>>,
    ) -> JoinSet<()> {
        let mut workers = JoinSet::new();
        for (number, client) in (0_u64..).zip(clients) {
            let random = StdRng::seed_from_u64(self.seed.wrapping_add(number));
            workers.spawn(run_connection(
                self.clone(),
                client.clone(),
                Arc::clone(pacer),
                Arc::clone(stats),
                random,
            ));
        }
        workers
    }

    /// Waits until all workers have ended. Meanwhile, updates the progress bar and passes a stop
    /// request on to the pacer.
    async fn supervise(
        &self,
        workers: &mut JoinSet<()>,
        pacer: &Pacer,
        stats: &Mutex<BenchStats>,
        bar: &ProgressBar,
        stop: &CancellationToken,
    ) -> anyhow::Result<()> {
        let first_tick = tokio::time::Instant::now() + PROGRESS_INTERVAL;
        let mut ticks = tokio::time::interval_at(first_tick, PROGRESS_INTERVAL);
        let mut last_tick = Instant::now();
        let mut has_stopped = false;

        loop {
            tokio::select! {
                // A canceled token is always ready, so the loop would spin without the condition.
                () = stop.cancelled(), if !has_stopped => {
                    pacer.stop();
                    has_stopped = true;
                }
                joined = workers.join_next() => match joined {
                    Some(result) => result.context("a connection task failed")?,
                    None => return Ok(()),
                },
                _ = ticks.tick() => {
                    show_recent_rate(bar, stats, last_tick);
                    last_tick = Instant::now();
                    self.show_position(bar, pacer, stats);
                }
            }
        }
    }

    fn show_position(&self, bar: &ProgressBar, pacer: &Pacer, stats: &Mutex<BenchStats>) {
        match self.limit {
            RunLimit::Operations(operations) => {
                bar.set_length(operations);
                let stats = stats.lock();
                bar.set_position(stats.succeeded() + stats.failed());
            }
            RunLimit::Time(time) => {
                bar.set_length(time.as_millis() as u64);
                bar.set_position(pacer.elapsed().min(time).as_millis() as u64);
            }
        }
    }
}

fn show_recent_rate(bar: &ProgressBar, stats: &Mutex<BenchStats>, last_tick: Instant) {
    let (succeeded, p99) = stats.lock().take_recent();
    // The minimum prevents a division by zero.
    let seconds = last_tick.elapsed().as_secs_f64().max(0.001);
    let rate = succeeded as f64 / seconds;
    bar.set_message(format!("{rate:.0} operations/s now, p99 {} now", format_micros(p99)));
}

/// Performs operations on one connection until the pacer ends the run.
async fn run_connection(
    plan: BenchPlan,
    client: Client,
    pacer: Arc<Pacer>,
    stats: Arc<Mutex<BenchStats>>,
    mut random: StdRng,
) {
    while let Some(started) = pacer.next().await {
        let kind = plan.workload.draw(&mut random);
        let result = perform(kind, &client, &plan.records, &plan.chooser, &mut random).await;
        let failed = result.is_err();
        stats.lock().add(kind, started.elapsed(), result);

        // Back off, so that an unavailable or overloaded server is not flooded with requests that
        // fail quickly. In an open loop, the rate already limits the requests.
        if failed && plan.rate.is_none() {
            tokio::time::sleep(ERROR_BACKOFF).await;
        }
    }
}
