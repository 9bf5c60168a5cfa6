//! The workload for the crash tests. Concurrent tasks send random writes to a shared set of keys
//! and record each request and outcome in the journal. The workload reports only responses that are
//! invalid in isolation, and `verify` checks everything else.

mod choose;
mod counts;
pub(crate) mod request;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use kvstore_client::{Client, ClientError, WriteOutcome};
use parking_lot::Mutex;
use rand::RngExt as _;
use tokio::task::JoinSet;

use crate::journal::{Journal, JournalKeyChange, JournalOperation, ObservedOutcome};
use crate::random;
use choose::RequestGenerator;
pub(crate) use choose::{PREFIX, SHORT_TTL};
pub(crate) use counts::{AckCounts, WorkloadRequestKind};

/// The number of concurrent tasks.
pub(crate) const TASKS: u32 = 16;

/// How long to wait for in-flight requests when a load is stopped. It exceeds the client's own
/// timeouts and retries.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(120);

/// The backoff after a transient error, so that a failing server is not flooded.
const ERROR_BACKOFF: Duration = Duration::from_millis(20);

/// The number of keys, the size of the values and the pacing of a load.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LoadConfig {
    pub(crate) keys: u32,
    pub(crate) value_bytes_max: usize,
    /// The maximum pause between two requests of one task.
    pub(crate) pause_max: Duration,
}

impl Default for LoadConfig {
    fn default() -> Self {
        Self { keys: 400, value_bytes_max: usize::MAX, pause_max: Duration::ZERO }
    }
}

/// The state that the tasks share.
pub(crate) struct LoadState {
    /// One client per node. Each request goes to a random node.
    clients: Vec<Client>,
    config: LoadConfig,
    stopped: AtomicBool,
    pub(crate) journal: Arc<Journal>,
    pub(crate) counts: AckCounts,
    /// Responses that are invalid in isolation.
    pub(crate) violations: Mutex<Vec<String>>,
    /// The ID and HTTP status of each failed request. The status is 0 if the connection broke.
    pub(crate) failures: Mutex<Vec<(u64, u16)>>,
}

/// A running load. Dropping it aborts its tasks.
pub(crate) struct RunningLoad {
    pub(crate) shared: Arc<LoadState>,
    tasks: JoinSet<()>,
}

impl RunningLoad {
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

    /// Aborts the tasks. In-flight requests have an unknown outcome.
    pub(crate) async fn abort(mut self) -> Arc<LoadState> {
        self.tasks.shutdown().await;
        self.shared
    }

    /// Stops the tasks after their in-flight requests have completed. Use this if the servers keep
    /// running, because they might still apply an aborted request.
    pub(crate) async fn drain(mut self) -> anyhow::Result<Arc<LoadState>> {
        self.shared.stopped.store(true, Ordering::Relaxed);
        let all = async { while self.tasks.join_next().await.is_some() {} };
        tokio::time::timeout(DRAIN_TIMEOUT, all).await.with_context(|| {
            format!("some requests still had no response after {DRAIN_TIMEOUT:?}")
        })?;
        Ok(self.shared)
    }
}

impl LoadState {
    fn client(&self) -> anyhow::Result<&Client> {
        self.clients
            .get(random::rng().random_range(0..self.clients.len().max(1)))
            .context("the load has no nodes")
    }
}

async fn write_until_stopped(shared: &LoadState) {
    let mut generator = RequestGenerator::new(shared.config.keys, shared.config.value_bytes_max);
    while !shared.stopped.load(Ordering::Relaxed) {
        if !shared.config.pause_max.is_zero() {
            tokio::time::sleep(shared.config.pause_max.mul_f64(random::rng().random())).await;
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
                let deleted =
                    op.writes.iter().all(|write| write.change == JournalKeyChange::Delete);
                match (deleted, ack.created_or_deleted) {
                    // A delete of a missing key has no effect.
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
                // The client retries idempotent requests automatically, so the last error does not
                // reveal the outcome of earlier attempts.
                if error.outcome() == WriteOutcome::NotApplied && op.idempotency_key.is_none() {
                    shared.journal.not_applied(handle);
                }
                record_failure(shared, &op, &error).await;
            }
        }
    }
}

/// Immediately retries an acknowledged idempotent request and checks that the response is replayed.
async fn check_replay(shared: &LoadState, op: &JournalOperation, revision: u64) {
    let Ok(client) = shared.client() else {
        return;
    };
    if let Ok(retry) = request::send(client, op).await {
        if retry.replayed && retry.revision == revision {
            shared.counts.add(WorkloadRequestKind::Retry, &retry);
        } else {
            let violation = format!(
                "operation {}: got revision {revision}, but its retry got revision {} (replayed: \
                 {})",
                op.id, retry.revision, retry.replayed
            );
            shared.violations.lock().push(violation);
        }
    }
}

async fn record_failure(shared: &LoadState, op: &JournalOperation, error: &ClientError) {
    match error {
        ClientError::ConditionFailed { .. } => return,
        ClientError::Refused { .. } | ClientError::Untrusted { .. } | ClientError::Address(_) => {
            shared.violations.lock().push(format!("operation {} was rejected: {error}", op.id));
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

/// Returns whether a request was acknowledged as applied.
pub(crate) fn is_applied(op: &JournalOperation) -> bool {
    matches!(op.outcome, ObservedOutcome::Applied { .. })
}
