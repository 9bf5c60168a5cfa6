//! The crash-test cycle: run a load, crash, restart, verify the data against the journal, and retry idempotent requests. The caller
//! causes the crash.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use kvstore_client::Client;
use tokio::time::Instant;

use crate::journal::{Journal, Op};
use crate::listener::Listener;
use crate::verify::{Baseline, Contents, verify};
use crate::workload::{Counts, Load, Shape, Shared};
use crate::{observe, repeat};

/// The state of the test over many cycles with the same store.
#[derive(Default)]
pub(crate) struct Rounds {
    journal: Arc<Journal>,
    before: Baseline,
    /// Reads the change feed beside the load, where the store has one.
    listener: Option<Listener>,
    shape: Shape,
    pub(crate) faults: Vec<String>,
    /// Acknowledged requests of all cycles.
    pub(crate) counts: Counts,
    pub(crate) repeats_answered: u64,
    pub(crate) repeats_unknown: u64,
    /// Requests without a response because of a crash.
    pub(crate) unknown: u64,
}

/// The time within which every kind of request must succeed.
pub(crate) const ALL_KINDS_MAX: Duration = Duration::from_secs(30);

const POLL: Duration = Duration::from_millis(10);

impl Rounds {
    pub(crate) fn with_shape(shape: Shape) -> Self {
        Self { shape, ..Self::default() }
    }

    /// Lets a listener follow the changes: before the first load, and after a crash where it paused or the address is a new one.
    pub(crate) async fn listen(&mut self, client: &Client) -> anyhow::Result<()> {
        self.listener.get_or_insert_default().listen(client).await
    }

    /// The listener reads nothing until the next `listen`.
    pub(crate) async fn pause_listener(&mut self) {
        if let Some(listener) = &mut self.listener {
            listener.pause().await;
        }
    }

    /// Starts the load.
    pub(crate) fn load(&self, clients: &[Client]) -> Load {
        Load::start(clients, &self.journal, self.shape)
    }

    /// Runs the load for at least `least`, and until every kind of request was acknowledged.
    pub(crate) async fn until_all_kinds(load: &Load, least: Duration) -> anyhow::Result<()> {
        tokio::time::sleep(least).await;
        Rounds::until_all_kinds_since(load, &Counts::default(), ALL_KINDS_MAX).await
    }

    /// Waits until every kind of request was acknowledged since the counts in `before`.
    pub(crate) async fn until_all_kinds_since(
        load: &Load,
        before: &Counts,
        longest: Duration,
    ) -> anyhow::Result<()> {
        let deadline = Instant::now() + longest;
        loop {
            let missing = load.shared.counts.missing_since(before);
            if missing.is_empty() {
                return Ok(());
            }
            let failures = load.shared.failures.lock().len();
            anyhow::ensure!(
                Instant::now() < deadline,
                "no {} acknowledged within {longest:?} ({failures} failures)",
                missing.join(", no ")
            );
            tokio::time::sleep(POLL).await;
        }
    }

    /// Aborts the load after a crash, and returns its requests.
    pub(crate) async fn crashed(&mut self, load: Load) -> (Vec<Op>, Arc<Shared>) {
        let shared = load.end().await;
        (self.take(&shared), shared)
    }

    /// Stops the load while the servers keep running: waits for requests in flight, and returns all requests.
    pub(crate) async fn drained(&mut self, load: Load) -> anyhow::Result<Vec<Op>> {
        let shared = load.drain().await?;
        Ok(self.take(&shared))
    }

    fn take(&mut self, shared: &Shared) -> Vec<Op> {
        let ops = self.journal.take();
        self.counts.add_all(&shared.counts);
        self.faults.append(&mut shared.faults.lock());
        self.unknown +=
            ops.iter().filter(|op| matches!(op.answer, crate::journal::Answer::Unknown)).count()
                as u64;
        ops
    }

    /// How many entries have expired, as the listener was told.
    pub(crate) fn expired(&self) -> u64 {
        self.listener.as_ref().map_or(0, Listener::expired)
    }

    /// Verifies the data after a crash against the journal, then retries idempotent requests.
    pub(crate) async fn check(
        &mut self,
        client: &Client,
        round: u32,
        ops: &[Op],
    ) -> anyhow::Result<()> {
        let shown = self.compare(client, round, ops).await?;
        let repeats = repeat::repeat(client, &self.journal, ops, &shown).await?;
        self.faults.extend(repeats.faults.iter().map(|fault| format!("crash {round}: {fault}")));
        self.repeats_answered += repeats.answered;
        self.repeats_unknown += repeats.unknown;
        Ok(())
    }

    /// Verifies the data after a crash against the journal, and returns it. Writes nothing, so the disk may be full.
    pub(crate) async fn compare(
        &mut self,
        client: &Client,
        round: u32,
        ops: &[Op],
    ) -> anyhow::Result<Contents> {
        let scan = observe::scan(client)
            .await
            .with_context(|| format!("reading the store after crash {round}"))?;
        let faults = verify(&self.before, ops, &scan.contents, scan.during);
        self.faults.extend(faults.iter().map(|fault| format!("crash {round}: {fault}")));
        if let Some(listener) = &self.listener {
            let differences = listener.compare(&scan.contents).await;
            self.faults.extend(
                differences.iter().map(|difference| format!("crash {round}: {difference}")),
            );
        }
        self.before = self.before.after(ops, &scan.contents);
        Ok(scan.contents)
    }

    /// Verifies the requests that the last check retried.
    pub(crate) async fn check_repeats(
        &mut self,
        client: &Client,
        round: u32,
    ) -> anyhow::Result<()> {
        let repeated = self.journal.take();
        self.check(client, round, &repeated).await
    }

    /// A summary of the counts.
    pub(crate) fn text(&self) -> String {
        let listener = self
            .listener
            .as_ref()
            .map_or_else(String::new, |listener| format!("; {}", listener.text()));
        format!(
            "{} acknowledged ({}); {} without an answer; repeated after a crash: {} answered before it, {} not{listener}",
            self.counts.total(),
            self.counts.text(),
            self.unknown,
            self.repeats_answered,
            self.repeats_unknown
        )
    }
}
