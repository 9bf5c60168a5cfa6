//! Runs all clients of the queue test, and waits for their progress.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use kvstore_testkit::Deployment;
use kvstore_testkit::WAIT_TIMEOUT;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use super::churn::{self, ChurnedCollection};
use super::connection::QueueConnection;
use super::contents::RedisType;
use super::jobs::{self, PRODUCERS, WORKERS};
use super::ledger::JobLedger;

const RECREATORS: usize = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Dropping the workload aborts its clients.
pub(super) struct QueueWorkload {
    progress: Arc<QueueProgress>,
    /// Each client returns the collections that it leaves behind, or the violation that it saw.
    clients: JoinSet<anyhow::Result<Vec<ChurnedCollection>>>,
    connection: QueueConnection,
}

struct QueueProgress {
    ledger: Mutex<JobLedger>,
    /// The number of steps that each churn client has completed. In `renames`, a step is one
    /// rename. In `recreations`, a step is creating a collection and removing it again.
    renames: [AtomicU64; RedisType::ALL.len()],
    recreations: [AtomicU64; RECREATORS],
    stopped: AtomicBool,
}

impl QueueWorkload {
    /// Starts the clients. The producers wait for [`Self::release_jobs`].
    pub(super) fn start(deployment: &Deployment, backlog_max: usize) -> Self {
        let (renames, recreations, stopped) = Default::default();
        let ledger = Mutex::new(JobLedger::new(backlog_max));
        let progress = Arc::new(QueueProgress { ledger, renames, recreations, stopped });
        let mut clients = JoinSet::new();
        let handles = || (QueueConnection::new(deployment), Arc::clone(&progress));
        for number in 0..PRODUCERS {
            let (connection, shared) = handles();
            clients.spawn(async move {
                let result = jobs::produce(connection, number, &shared.ledger, &shared.stopped);
                result.await.map(|()| Vec::new()).context("a producer failed")
            });
        }
        for number in 0..WORKERS {
            let (connection, shared) = handles();
            clients.spawn(async move {
                let result = jobs::work(connection, number, &shared.ledger, &shared.stopped);
                result.await.map(|()| Vec::new()).context("a worker failed")
            });
        }
        for (number, kind) in RedisType::ALL.into_iter().enumerate() {
            let (connection, shared) = handles();
            clients.spawn(async move {
                let steps = shared.renames.get(number).context("no such client")?;
                let result = churn::rename(connection, kind, steps, &shared.stopped).await;
                result.with_context(|| format!("the client that renames a {} failed", kind.name()))
            });
        }
        for number in 0..RECREATORS {
            let (connection, shared) = handles();
            clients.spawn(async move {
                let steps = shared.recreations.get(number).context("no such client")?;
                let result = churn::recreate(connection, number, steps, &shared.stopped).await;
                result.context("a client that recreates collections failed")
            });
        }
        Self { progress, clients, connection: QueueConnection::new(deployment) }
    }

    /// Lets the producers continue until they have pushed `total` jobs.
    pub(super) fn release_jobs(&self, total: usize) {
        self.progress.ledger.lock().released = total;
    }

    /// Waits until the workers have finished `total` jobs.
    pub(super) async fn wait_for_jobs(&mut self, total: usize) -> anyhow::Result<()> {
        if self.wait(|progress| total.saturating_sub(progress.ledger.lock().finished)).await? {
            return Ok(());
        }
        let unfinished = self.progress.ledger.lock().unfinished();
        anyhow::bail!(
            "no job was finished for {WAIT_TIMEOUT:?}, and the acknowledged jobs {unfinished:?} \
             are lost or stuck"
        )
    }

    /// Waits until each client that renames or recreates collections has completed a step that
    /// began after this call.
    pub(super) async fn wait_for_churn(&mut self) -> anyhow::Result<()> {
        let before: Vec<_> = self.progress.churn_steps().collect();
        let behind = |progress: &QueueProgress| {
            progress.churn_steps().zip(&before).filter(|(now, before)| *now < *before + 2).count()
        };
        anyhow::ensure!(
            self.wait(behind).await?,
            "a client could not rename or recreate its collection for {WAIT_TIMEOUT:?}"
        );
        Ok(())
    }

    /// Stops the clients, checks every collection, and returns a summary of the work.
    pub(super) async fn stop_and_verify(&mut self) -> anyhow::Result<String> {
        self.progress.stopped.store(true, Ordering::Relaxed);
        let mut collections = Vec::new();
        while let Some(result) = self.clients.join_next().await {
            collections.extend(result??);
        }
        let duplicates = jobs::verify(&mut self.connection, &self.progress.ledger).await?;
        for collection in collections {
            collection.verify_unless_gone(&mut self.connection).await?;
        }
        let sum =
            |steps: &[AtomicU64]| steps.iter().map(|n| n.load(Ordering::Relaxed)).sum::<u64>();
        Ok(format!(
            "{} jobs, {duplicates} duplicates from retries, {} renames, {} recreations",
            self.progress.ledger.lock().finished,
            sum(&self.progress.renames),
            sum(&self.progress.recreations)
        ))
    }

    /// Waits until `remaining` is zero. Returns `false` if `remaining` has not decreased for
    /// [`WAIT_TIMEOUT`], and fails if a client has seen a violation.
    async fn wait(&mut self, remaining: impl Fn(&QueueProgress) -> usize) -> anyhow::Result<bool> {
        let (mut lowest, mut since) = (usize::MAX, Instant::now());
        while lowest > 0 && since.elapsed() < WAIT_TIMEOUT {
            tokio::time::sleep(POLL_INTERVAL).await;
            if let Some(result) = self.clients.try_join_next() {
                result??;
            }
            let now = remaining(&self.progress);
            if now < lowest {
                (lowest, since) = (now, Instant::now());
            }
        }
        Ok(lowest == 0)
    }
}

impl QueueProgress {
    fn churn_steps(&self) -> impl Iterator<Item = u64> {
        self.renames.iter().chain(&self.recreations).map(|steps| steps.load(Ordering::Relaxed))
    }
}
