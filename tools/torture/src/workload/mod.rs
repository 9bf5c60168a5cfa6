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

use crate::journal::{Answer, Change, Journal, Op};
use choose::Chooser;
pub(crate) use choose::PREFIX;
pub(crate) use counts::{Counts, Kind};

/// The number of concurrent tasks.
pub(crate) const TASKS: u32 = 16;

/// The time-out for requests in flight when a load is stopped. It exceeds the client's own time-outs and retries.
const DRAIN_MAX: Duration = Duration::from_secs(120);

/// Back-off after a transient error, so that a failing server is not flooded.
const AFTER_ERROR: Duration = Duration::from_millis(20);

/// The size of a load.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Shape {
    pub(crate) keys: u32,
    /// The longest pause of a task between two requests.
    pub(crate) pause_max: Duration,
}

impl Default for Shape {
    fn default() -> Self {
        Self { keys: 400, pause_max: Duration::ZERO }
    }
}

/// The state that the tasks share.
pub(crate) struct Shared {
    /// One client per node of the store. Each request goes to a random node.
    clients: Vec<Client>,
    shape: Shape,
    ended: AtomicBool,
    pub(crate) journal: Arc<Journal>,
    pub(crate) counts: Counts,
    /// Responses that are wrong by themselves.
    pub(crate) faults: Mutex<Vec<String>>,
    /// Failed requests: the id and the status of the response, which is 0 for a broken connection.
    pub(crate) failures: Mutex<Vec<(u64, u16)>>,
}

/// A running load, aborted when it is dropped.
pub(crate) struct Load {
    pub(crate) shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

impl Load {
    /// Starts the tasks.
    pub(crate) fn start(clients: &[Client], journal: &Arc<Journal>, shape: Shape) -> Load {
        let shared = Arc::new(Shared {
            clients: clients.to_vec(),
            shape,
            ended: AtomicBool::new(false),
            journal: Arc::clone(journal),
            counts: Counts::default(),
            faults: Mutex::default(),
            failures: Mutex::default(),
        });
        let mut tasks = JoinSet::new();
        for _ in 0..TASKS {
            let shared = Arc::clone(&shared);
            tasks.spawn(async move { write_until_the_end(&shared).await });
        }
        Load { shared, tasks }
    }

    /// Aborts the tasks. Requests in flight have an unknown outcome.
    pub(crate) async fn end(mut self) -> Arc<Shared> {
        self.tasks.shutdown().await;
        self.shared
    }

    /// Stops the tasks once their requests are answered. Needed if the servers keep running, which might still apply an aborted request.
    pub(crate) async fn drain(mut self) -> anyhow::Result<Arc<Shared>> {
        self.shared.ended.store(true, Ordering::Relaxed);
        let all = async { while self.tasks.join_next().await.is_some() {} };
        tokio::time::timeout(DRAIN_MAX, all)
            .await
            .with_context(|| format!("requests without a response after {DRAIN_MAX:?}"))?;
        Ok(self.shared)
    }
}

impl Shared {
    fn client(&self) -> anyhow::Result<&Client> {
        self.clients
            .get(rand::rng().random_range(0..self.clients.len().max(1)))
            .context("a load without nodes")
    }
}

async fn write_until_the_end(shared: &Shared) {
    let mut chooser = Chooser::new(shared.shape.keys);
    while !shared.ended.load(Ordering::Relaxed) {
        if !shared.shape.pause_max.is_zero() {
            tokio::time::sleep(shared.shape.pause_max.mul_f64(rand::random())).await;
        }
        let Ok(client) = shared.client() else {
            return;
        };
        let choice = chooser.choose();
        let ticket = shared.journal.begin(None, choice.writes, choice.if_match, choice.idempotency);
        let Some(op) = shared.journal.op(ticket) else {
            return;
        };
        match request::send(client, &op).await {
            Ok(ack) => {
                let deleted = op.writes.iter().all(|write| write.change == Change::Delete);
                match (deleted, ack.created) {
                    // A delete that found nothing changed nothing.
                    (true, false) => shared.journal.not_applied(ticket),
                    (true, true) => shared.journal.applied(ticket, None),
                    (false, _) => shared.journal.applied(ticket, Some(ack.revision)),
                }
                shared.counts.add(choice.kind, &ack);
                chooser.learn(&op, &ack);
                if op.idempotency.is_some() {
                    repeat_now(shared, &op, ack.revision).await;
                }
            }
            Err(error) => {
                // The client retries idempotent requests by itself, so its last error says nothing about the attempts before.
                if error.outcome() == WriteOutcome::NotApplied && op.idempotency.is_none() {
                    shared.journal.not_applied(ticket);
                }
                record_failure(shared, &op, &error).await;
            }
        }
    }
}

/// Retries an acknowledged idempotent request at once: its response must be replayed.
async fn repeat_now(shared: &Shared, op: &Op, revision: u64) {
    let Ok(client) = shared.client() else {
        return;
    };
    if let Ok(again) = request::send(client, op).await {
        if again.replayed && again.revision == revision {
            shared.counts.add(Kind::Repeat, &again);
        } else {
            let fault = format!(
                "operation {}: answered revision {revision}, its repeat {} (replayed: {})",
                op.id, again.revision, again.replayed
            );
            shared.faults.lock().push(fault);
        }
    }
}

async fn record_failure(shared: &Shared, op: &Op, error: &ClientError) {
    match error {
        ClientError::ConditionFailed { .. } => return,
        ClientError::Refused { .. } | ClientError::Untrusted { .. } | ClientError::Address(_) => {
            shared.faults.lock().push(format!("operation {} was refused: {error}", op.id));
        }
        ClientError::Connect { .. }
        | ClientError::Interrupted { .. }
        | ClientError::Failed { .. }
        | ClientError::BadAnswer(_) => {
            shared.failures.lock().push((op.id, error.status().unwrap_or_default()));
        }
    }
    tokio::time::sleep(AFTER_ERROR).await;
}

/// Whether a request was answered as applied.
pub(crate) fn is_applied(op: &Op) -> bool {
    matches!(op.answer, Answer::Applied { .. })
}
