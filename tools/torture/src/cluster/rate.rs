//! Converts a request rate into pause lengths for the four kinds of clients. The main workload gets
//! two fifths of the rate. Single-key histories, transactions and the model test each get a fifth.

use std::time::Duration;

use crate::histories::RecordingPlan;
use crate::model::{ModelPlan, TEAM_CLIENTS};
use crate::{transactions, workload};

/// The number of keys is small because each round reads all of them from every node.
const KEYS: u32 = 100;

/// The combined requests per second of all clients, assuming that the server responds instantly.
#[derive(Debug, Clone, Copy)]
pub(super) struct RequestRate(pub(super) u32);

impl RequestRate {
    pub(super) fn load(self) -> workload::LoadConfig {
        let pause_max = self.pause_max(workload::TASKS, 0.4);
        workload::LoadConfig { keys: KEYS, pause_max, ..workload::LoadConfig::default() }
    }

    pub(super) fn histories(self, plan: RecordingPlan) -> RecordingPlan {
        RecordingPlan { pause_max: self.pause_max(plan.tasks, 0.2), ..plan }
    }

    pub(super) fn model(self, plan: ModelPlan) -> ModelPlan {
        ModelPlan { pause_max: self.pause_max(plan.teams * TEAM_CLIENTS, 0.2), ..plan }
    }

    /// Transactions get a fifth of the rate. `pause_max` assumes that a client pauses once per
    /// request, but a transaction client pauses once for every two requests (a read and a commit).
    /// The share passed to `pause_max` is therefore only a tenth.
    pub(super) fn transaction_pause_max(self) -> Duration {
        self.pause_max(transactions::TASKS, 0.1)
    }

    /// Returns the maximum pause. Pauses are uniformly distributed between zero and this value.
    fn pause_max(self, tasks: u32, share: f64) -> Duration {
        Duration::from_secs_f64(2.0 * f64::from(tasks) / (share * f64::from(self.0.max(1))))
    }
}
