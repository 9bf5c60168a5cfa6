//! `RequestRate`: a request rate, as the pauses of the three kinds of clients. The load and the
//! histories of single keys get two fifths each.

use std::time::Duration;

use crate::histories::RecordingPlan;
use crate::{transactions, workload};

/// Few, since each round reads them all at every node.
const KEYS: u32 = 100;

/// Requests a second of all clients together, if the server answered at once.
#[derive(Debug, Clone, Copy)]
pub(super) struct RequestRate(pub(super) u32);

impl RequestRate {
    pub(super) fn load(self) -> workload::LoadConfig {
        workload::LoadConfig { keys: KEYS, pause_max: self.pause_max(workload::TASKS, 0.4) }
    }

    pub(super) fn histories(self, plan: RecordingPlan) -> RecordingPlan {
        RecordingPlan { pause_max: self.pause_max(plan.tasks, 0.4), ..plan }
    }

    /// These clients pause once in two requests.
    pub(super) fn transactions(self) -> Duration {
        self.pause_max(transactions::TASKS, 0.1)
    }

    /// Pauses are uniform from zero to this.
    fn pause_max(self, tasks: u32, share: f64) -> Duration {
        Duration::from_secs_f64(2.0 * f64::from(tasks) / (share * f64::from(self.0.max(1))))
    }
}
