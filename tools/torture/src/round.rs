//! Implements the crash test cycle: run a load, crash and restart the server, verify the data
//! against the journal, and retry idempotent requests. The caller is responsible for the crash and
//! the restart.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use kvstore_client::Client;
use tokio::time::Instant;

use crate::feed::NodeWatchers;
use crate::journal::{Journal, JournalOperation};
use crate::verify::{Baseline, StoreContents, verify};
use crate::watcher::FeedWatcher;
use crate::workload::{AckCounts, LoadConfig, LoadState, RunningLoad};
use crate::{observe, retries};

/// The state of a test across many cycles on the same store.
#[derive(Default)]
pub(crate) struct RoundRunner {
    journal: Arc<Journal>,
    baseline: Baseline,
    /// Reads the change feed during the load, if the store has a change feed.
    watcher: Option<FeedWatcher>,
    /// The watchers that read the change feed of several nodes that share a database.
    pub(crate) node_watchers: Option<NodeWatchers>,
    /// The counts from the final check of `node_watchers`.
    feed_summary: Option<String>,
    load_config: LoadConfig,
    pub(crate) violations: Vec<String>,
    /// The acknowledged requests of all cycles.
    pub(crate) counts: AckCounts,
    pub(crate) retried_acknowledged: u64,
    pub(crate) retried_unknown: u64,
    /// The number of requests that got no response because of a crash.
    pub(crate) unknown: u64,
}

/// How soon every kind of request must have succeeded.
pub(crate) const ALL_KINDS_TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl RoundRunner {
    pub(crate) fn with_load_config(load_config: LoadConfig) -> Self {
        Self { load_config, ..Self::default() }
    }

    /// Starts or resumes the watcher. Call this before the first load, and again after a crash if
    /// the watcher was paused or the server's address changed.
    pub(crate) async fn watch(&mut self, client: &Client) -> anyhow::Result<()> {
        self.watcher.get_or_insert_default().watch(client).await
    }

    /// Pauses the watcher until the next call to `watch`.
    pub(crate) async fn pause_watcher(&mut self) {
        if let Some(watcher) = &mut self.watcher {
            watcher.pause().await;
        }
    }

    pub(crate) fn start_load(&self, clients: &[Client]) -> RunningLoad {
        RunningLoad::start(clients, &self.journal, self.load_config)
    }

    /// Runs the load for at least `min_duration`, and until every kind of request has been
    /// acknowledged.
    pub(crate) async fn wait_for_all_kinds(
        load: &RunningLoad,
        min_duration: Duration,
    ) -> anyhow::Result<()> {
        tokio::time::sleep(min_duration).await;
        RoundRunner::wait_for_all_kinds_since(load, &AckCounts::default(), ALL_KINDS_TIMEOUT).await
    }

    /// Waits until every kind of request has been acknowledged since the counts in `before` were
    /// taken.
    pub(crate) async fn wait_for_all_kinds_since(
        load: &RunningLoad,
        before: &AckCounts,
        timeout: Duration,
    ) -> anyhow::Result<()> {
        let deadline = Instant::now() + timeout;
        loop {
            let missing = load.shared.counts.missing_since(before);
            if missing.is_empty() {
                return Ok(());
            }
            let failures = load.shared.failures.lock().len();
            anyhow::ensure!(
                Instant::now() < deadline,
                "no {} acknowledged within {timeout:?} ({failures} failures)",
                missing.join(", no ")
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Aborts the load after a crash and returns its requests.
    pub(crate) async fn abort_load(
        &mut self,
        load: RunningLoad,
    ) -> (Vec<JournalOperation>, Arc<LoadState>) {
        let shared = load.abort().await;
        (self.collect_ops(&shared), shared)
    }

    /// Stops the load while the servers keep running. Waits for in-flight requests and returns all
    /// requests.
    pub(crate) async fn drain_load(
        &mut self,
        load: RunningLoad,
    ) -> anyhow::Result<Vec<JournalOperation>> {
        let shared = load.drain().await?;
        Ok(self.collect_ops(&shared))
    }

    fn collect_ops(&mut self, shared: &LoadState) -> Vec<JournalOperation> {
        let ops = self.journal.take();
        self.counts.add_all(&shared.counts);
        self.violations.append(&mut shared.violations.lock());
        self.unknown += ops
            .iter()
            .filter(|op| matches!(op.outcome, crate::journal::ObservedOutcome::Unknown))
            .count() as u64;
        ops
    }

    /// Returns the number of expirations that the watcher has received.
    pub(crate) fn expired(&self) -> u64 {
        self.watcher.as_ref().map_or(0, FeedWatcher::expired)
    }

    /// Verifies the data after a crash against the journal, then retries idempotent requests.
    pub(crate) async fn check(
        &mut self,
        client: &Client,
        round: u32,
        ops: &[JournalOperation],
    ) -> anyhow::Result<()> {
        let contents = self.compare(client, round, ops).await?;
        let results = retries::retry_requests(client, &self.journal, ops, &contents).await?;
        self.violations.extend(
            results.violations.iter().map(|violation| format!("crash {round}: {violation}")),
        );
        self.retried_acknowledged += results.acknowledged;
        self.retried_unknown += results.unknown;
        Ok(())
    }

    /// Verifies the data against the journal after a crash, and returns the data. This performs no
    /// writes, so it also works on a full disk.
    pub(crate) async fn compare(
        &mut self,
        client: &Client,
        round: u32,
        ops: &[JournalOperation],
    ) -> anyhow::Result<StoreContents> {
        let scan = observe::scan(client)
            .await
            .with_context(|| format!("reading the store after crash {round}"))?;
        let violations = verify(&self.baseline, ops, &scan.contents, scan.interval);
        self.violations
            .extend(violations.iter().map(|violation| format!("crash {round}: {violation}")));
        let mut differences = Vec::new();
        if let Some(watcher) = &self.watcher {
            differences.extend(watcher.compare(&scan.contents).await);
        }
        if let Some(watchers) = &mut self.node_watchers {
            differences.extend(watchers.compare(ops, &scan.contents).await);
        }
        self.violations
            .extend(differences.iter().map(|difference| format!("crash {round}: {difference}")));
        self.baseline = self.baseline.after(ops, &scan.contents);
        Ok(scan.contents)
    }

    /// Verifies the effects of the retries that were sent by the last call to [`Self::check`].
    pub(crate) async fn check_retries(
        &mut self,
        client: &Client,
        round: u32,
    ) -> anyhow::Result<()> {
        let retried = self.journal.take();
        self.check(client, round, &retried).await
    }

    /// Compares everything that the nodes' watchers received with the journal. Call this after the
    /// last round.
    pub(crate) async fn finish_node_watchers(&mut self) {
        if let Some(watchers) = self.node_watchers.take() {
            let report = watchers.finish().await;
            self.violations.extend(report.violations);
            self.feed_summary = Some(report.summary);
        }
    }

    /// Formats the counts for the report.
    pub(crate) fn summary(&self) -> String {
        let watcher = self.watcher.as_ref().map(FeedWatcher::summary);
        let watcher = watcher
            .or_else(|| self.feed_summary.clone())
            .map_or_else(String::new, |summary| format!("; {summary}"));
        format!(
            "{} acknowledged ({}); {} without a response; retried after a crash: {} acknowledged \
             and {} unacknowledged{watcher}",
            self.counts.total(),
            self.counts.summary(),
            self.unknown,
            self.retried_acknowledged,
            self.retried_unknown
        )
    }
}
