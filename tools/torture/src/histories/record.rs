//! The data types for a recording: its plan, the recorded operations, and the state that its tasks
//! share.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use kvstore_client::Client;
use kvstore_types::Key;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::linear::RegisterOperation;

/// The nodes, keys and tasks of a recording.
#[derive(Debug, Clone)]
pub(crate) struct RecordingPlan {
    /// One client per node. Each request goes to a random node.
    pub(crate) clients: Vec<Client>,
    pub(crate) keys: Vec<Key>,
    pub(crate) tasks: u32,
    /// The maximum pause between two requests of one task.
    pub(crate) pause_max: Duration,
}

/// A recorded history.
#[derive(Debug, Default)]
pub(crate) struct RecordedHistory {
    pub(crate) operations: Vec<RegisterOperation>,
    /// Responses that are invalid regardless of any other operation.
    pub(crate) invalid: Vec<String>,
}

pub(super) struct RecordingState {
    pub(super) plan: RecordingPlan,
    pub(super) started_at: Instant,
    pub(super) stopped: AtomicBool,
    pub(super) last_value: AtomicU64,
    pub(super) record: Mutex<RecordedHistory>,
}

impl RecordingState {
    pub(super) fn now(&self) -> u64 {
        u64::try_from(self.started_at.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    pub(super) fn report_invalid(&self, description: String) {
        self.record.lock().invalid.push(description);
    }
}
