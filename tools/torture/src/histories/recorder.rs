//! Records a history of concurrent operations, each with its invocation time, response time and
//! outcome. The history is checked for linearizability afterward.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::choose::OperationGenerator;
use super::record::{RecordedHistory, RecordingPlan, RecordingState};
use super::send::send;
use crate::linear::{OperationOutcome, RegisterOperation};

/// A recording in progress. Dropping it aborts its tasks.
pub(crate) struct Recording {
    shared: Arc<RecordingState>,
    tasks: JoinSet<()>,
}

/// How long to wait for in-flight requests when a recording stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

impl Recording {
    pub(crate) fn start(plan: RecordingPlan) -> Recording {
        let task_count = plan.tasks;
        let shared = Arc::new(RecordingState {
            plan,
            started_at: Instant::now(),
            stopped: AtomicBool::new(false),
            last_value: AtomicU64::new(0),
            record: Mutex::default(),
        });
        let mut tasks = JoinSet::new();
        for client in 0..task_count {
            let shared = Arc::clone(&shared);
            tasks.spawn(async move { send_until_stopped(&shared, client).await });
        }
        Recording { shared, tasks }
    }

    /// Returns the time since the recording started, in nanoseconds.
    pub(crate) fn now(&self) -> u64 {
        self.shared.now()
    }

    /// Returns the number of operations with a successful outcome, as defined by [`is_success`].
    pub(crate) fn success_count(&self) -> usize {
        self.shared
            .record
            .lock()
            .operations
            .iter()
            .filter(|operation| is_success(operation))
            .count()
    }

    /// Stops the tasks and returns the history. Operations that do not get a response in time have
    /// an unknown outcome.
    pub(crate) async fn finish(mut self) -> RecordedHistory {
        self.shared.stopped.store(true, Ordering::Relaxed);
        let all = async { while self.tasks.join_next().await.is_some() {} };
        if tokio::time::timeout(DRAIN_TIMEOUT, all).await.is_err() {
            self.tasks.shutdown().await;
        }
        std::mem::take(&mut self.shared.record.lock())
    }
}

/// Returns whether an operation either succeeded or was rejected because its precondition failed.
pub(crate) fn is_success(operation: &RegisterOperation) -> bool {
    !matches!(operation.outcome, OperationOutcome::Unknown | OperationOutcome::NotApplied)
}

async fn send_until_stopped(shared: &RecordingState, client: u32) {
    let mut generator = OperationGenerator::new(shared.plan.keys.len(), client);
    while !shared.stopped.load(Ordering::Relaxed) {
        let next_value = || shared.last_value.fetch_add(1, Ordering::Relaxed) + 1;
        let (key_index, call) = generator.choose(next_value);
        let node = generator.random_index(shared.plan.clients.len());
        let (Some(node), Some(key)) =
            (shared.plan.clients.get(node), shared.plan.keys.get(key_index))
        else {
            return;
        };
        // Record the operation before it is sent, so that it is in the history even if this task is
        // aborted.
        let index = {
            let mut record = shared.record.lock();
            let (key, invoked) = (key.as_str().to_owned(), shared.now());
            record.operations.push(RegisterOperation {
                client,
                key,
                call,
                outcome: OperationOutcome::Unknown,
                invoked,
                returned: invoked,
            });
            record.operations.len() - 1
        };
        let outcome = send(shared, node, key, call).await;
        let returned = shared.now();
        if let Some(operation) = shared.record.lock().operations.get_mut(index) {
            operation.outcome = outcome;
            operation.returned = returned;
        }
        generator.observe(key_index, outcome);
        tokio::time::sleep(generator.pause(shared.plan.pause_max, outcome)).await;
    }
}
