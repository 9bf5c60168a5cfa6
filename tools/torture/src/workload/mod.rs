//! The workload of the crash tests: concurrent tasks send random writes to a shared set of keys, and record requests and outcomes in the
//! journal. It reports only responses that are wrong by themselves; `verify` checks the rest.

mod choose;
mod counts;
pub(crate) mod request;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use kvstore_client::{Client, ClientError, WriteOutcome};
use parking_lot::Mutex;
use rand::Rng as _;
use tokio::task::JoinSet;

use crate::journal::{Journal, KeyChange, Op, RequestOutcome};
pub(crate) use choose::PREFIX;
use choose::RequestGenerator;
pub(crate) use counts::{AckCounts, RequestKind};

/// The number of concurrent tasks.
pub(crate) const TASKS: u32 = 16;

/// The time-out for requests in flight when a load is stopped. It exceeds the client's own time-outs and retries.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(120);

/// Back-off after a transient error, so that a failing server is not flooded.
const ERROR_BACKOFF: Duration = Duration::from_millis(20);

/// The size of a load.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LoadConfig {
    pub(crate) keys: u32,
    /// The longest pause of a task between two requests.
    pub(crate) pause_max: Duration,
}

impl Default for LoadConfig {
    fn default() -> Self {
        Self { keys: 400, pause_max: Duration::ZERO }
    }
}

/// The state that the tasks share.
pub(crate) struct LoadState {
    /// One client per node of the store. Each request goes to a random node.
    clients: Vec<Client>,
    config: LoadConfig,
    stopped: AtomicBool,
    pub(crate) journal: Arc<Journal>,
    pub(crate) counts: AckCounts,
    /// Responses that are wrong by themselves.
    pub(crate) violations: Mutex<Vec<String>>,
    /// Failed requests: the id and the status of the response, which is 0 for a broken connection.
    pub(crate) failures: Mutex<Vec<(u64, u16)>>,
}

/// A running load, aborted when it is dropped.
pub(crate) struct RunningLoad {
    pub(crate) shared: Arc<LoadState>,
    tasks: JoinSet<()>,
}

impl RunningLoad {
    /// Starts the tasks.
    pub(crate) fn start(
        clients: &[Client],
        journal: &Arc<Journal>,
        config: LoadConfig,
    ) -> RunningLoad {
        let shared = Arc::new(LoadState {
            clients: clients.to_vec(),
            config,
            stopped: AtomicBool::new(false),
            journal: Arc::clone(journal),
            counts: AckCounts::default(),
            violations: Mutex::default(),
            failures: Mutex::default(),
        });
        let mut tasks = JoinSet::new();
        for _ in 0..TASKS {
            let shared = Arc::clone(&shared);
            tasks.spawn(async move { write_until_stopped(&shared).await });
        }
        RunningLoad { shared, tasks }
    }

    /// Aborts the tasks. Requests in flight have an unknown outcome.
    pub(crate) async fn abort(mut self) -> Arc<LoadState> {
        self.tasks.shutdown().await;
        self.shared
    }

    /// Stops the tasks once their requests are answered. Needed if the servers keep running, which might still apply an aborted request.
    pub(crate) async fn drain(mut self) -> anyhow::Result<Arc<LoadState>> {
        self.shared.stopped.store(true, Ordering::Relaxed);
        let all = async { while self.tasks.join_next().await.is_some() {} };
        tokio::time::timeout(DRAIN_TIMEOUT, all)
            .await
            .with_context(|| format!("requests without a response after {DRAIN_TIMEOUT:?}"))?;
        Ok(self.shared)
    }
}

impl LoadState {
    fn client(&self) -> anyhow::Result<&Client> {
        self.clients
            .get(rand::rng().random_range(0..self.clients.len().max(1)))
            .context("a load without nodes")
    }
}

async fn write_until_stopped(shared: &LoadState) {
    let mut generator = RequestGenerator::new(shared.config.keys);
    while !shared.stopped.load(Ordering::Relaxed) {
        if !shared.config.pause_max.is_zero() {
            tokio::time::sleep(shared.config.pause_max.mul_f64(rand::random())).await;
        }
        let Ok(client) = shared.client() else {
            return;
        };
        let planned = generator.choose();
        let handle =
            shared.journal.begin(None, planned.writes, planned.if_match, planned.idempotency_key);
        let Some(op) = shared.journal.op(handle) else {
            return;
        };
        match request::send(client, &op).await {
            Ok(ack) => {
                let deleted = op.writes.iter().all(|write| write.change == KeyChange::Delete);
                match (deleted, ack.created) {
                    // A delete that found nothing changed nothing.
                    (true, false) => shared.journal.not_applied(handle),
                    (true, true) => shared.journal.applied(handle, None),
                    (false, _) => shared.journal.applied(handle, Some(ack.revision)),
                }
                shared.counts.add(planned.kind, &ack);
                generator.observe(&op, &ack);
                if op.idempotency_key.is_some() {
                    check_replay(shared, &op, ack.revision).await;
                }
            }
            Err(error) => {
                // The client retries idempotent requests by itself, so its last error says nothing about the attempts before.
                if error.outcome() == WriteOutcome::NotApplied && op.idempotency_key.is_none() {
                    shared.journal.not_applied(handle);
                }
                record_failure(shared, &op, &error).await;
            }
        }
    }
}

/// Retries an acknowledged idempotent request at once: its response must be replayed.
async fn check_replay(shared: &LoadState, op: &Op, revision: u64) {
    let Ok(client) = shared.client() else {
        return;
    };
    if let Ok(retry) = request::send(client, op).await {
        if retry.replayed && retry.revision == revision {
            shared.counts.add(RequestKind::Retry, &retry);
        } else {
            let violation = format!(
                "operation {}: answered revision {revision}, its repeat {} (replayed: {})",
                op.id, retry.revision, retry.replayed
            );
            shared.violations.lock().push(violation);
        }
    }
}

async fn record_failure(shared: &LoadState, op: &Op, error: &ClientError) {
    match error {
        ClientError::ConditionFailed { .. } => return,
        ClientError::Refused { .. } | ClientError::Untrusted { .. } | ClientError::Address(_) => {
            shared.violations.lock().push(format!("operation {} was refused: {error}", op.id));
        }
        ClientError::Connect { .. }
        | ClientError::Interrupted { .. }
        | ClientError::Failed { .. }
        | ClientError::BadAnswer(_) => {
            shared.failures.lock().push((op.id, error.status().unwrap_or_default()));
        }
    }
    tokio::time::sleep(ERROR_BACKOFF).await;
}

/// Whether a request was answered as applied.
pub(crate) fn is_applied(op: &Op) -> bool {
    matches!(op.outcome, RequestOutcome::Applied { .. })
}
