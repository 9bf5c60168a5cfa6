//! Counts the jobs that a queue has lost or delivered twice.

use std::collections::BTreeSet;

use serde_json::Value;

use super::episode::{CallOutcome, ModelOperation};

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct JobCounts {
    /// The number of acknowledged pushes.
    pub(super) jobs: usize,
    pub(super) lost: usize,
    pub(super) doubled: usize,
}

impl JobCounts {
    /// Adds an episode that consists of pushes, pops and one final read of the remaining jobs.
    pub(super) fn add(&mut self, operations: &[ModelOperation]) {
        let mut pushed = BTreeSet::new();
        let mut received = Vec::new();
        let mut unknown_pops = 0;
        for ModelOperation { call, outcome, .. } in operations {
            let job = call.commands().first().and_then(|command| command.strip_prefix("LPUSH @a "));
            match (job, outcome) {
                (Some(_), CallOutcome::Reply(_)) => pushed.extend(job),
                (None, CallOutcome::Reply(Value::Array(words))) => received
                    .extend(words.iter().filter_map(Value::as_str).filter(|word| *word != "@a")),
                (None, CallOutcome::Reply(reply)) => received.extend(reply.as_str()),
                (None, CallOutcome::Unknown) => unknown_pops += 1,
                _ => {}
            }
        }
        let distinct = BTreeSet::from_iter(received.iter().copied());
        self.jobs += pushed.len();
        // Each pop without a reply may have taken one job.
        self.lost += pushed.difference(&distinct).count().saturating_sub(unknown_pops);
        self.doubled += received.len() - distinct.len();
    }

    pub(super) const fn is_exactly_once(&self) -> bool {
        self.lost == 0 && self.doubled == 0
    }
}
