//! Checks that episodes are linearizable, describes the violations, and counts what was covered.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

use super::commands::CommandFamily;
use super::episode::{CallOutcome, Episode, ModelOperation, Route};
use super::keyspace::Keyspace;
use crate::linear::{
    CompletedOperation, History, PartialLinearization, PendingOperation, SearchOutcome, search,
};

/// The maximum number of states that the search visits per episode.
const STATES_MAX: usize = 1_000_000;
const REPORTED_CONCURRENT_MAX: usize = 16;

#[derive(Default)]
pub(crate) struct ModelStats {
    episodes: usize,
    replies: BTreeMap<Route, usize>,
    /// The families in which a write has succeeded.
    families: BTreeSet<&'static str>,
    not_applied: usize,
    unknown: usize,
}

impl ModelStats {
    /// Counts and checks the episodes. Returns the violations, and saves their episodes in `dir`.
    pub(crate) fn verify(
        &mut self,
        episodes: &[Episode],
        dir: &Path,
    ) -> anyhow::Result<Vec<String>> {
        let mut violations = Vec::new();
        for Episode { name, family, operations } in episodes {
            self.episodes += 1;
            for operation in operations {
                match operation.outcome {
                    CallOutcome::Reply(_) => {
                        *self.replies.entry(operation.route).or_default() += 1;
                        self.families.extend((!operation.call.is_read()).then_some(family.name));
                    }
                    CallOutcome::NotApplied(_) => self.not_applied += 1,
                    CallOutcome::Unknown => self.unknown += 1,
                }
            }
            if let Err(report) = check(operations, STATES_MAX) {
                let path = dir.join(format!("{name}.txt"));
                let lines = operations.iter().map(|operation| format!("{operation}\n"));
                std::fs::write(&path, String::from_iter(lines))?;
                violations.push(format!("{name}: {report}\n    saved to {}", path.display()));
            }
        }
        Ok(violations)
    }

    /// Fails unless operations have succeeded on every route and every type of key.
    pub(super) fn check_coverage(&self, families: &[CommandFamily]) -> anyhow::Result<()> {
        let pipeline = families.iter().any(|family| family.is_combined).then_some(Route::Pipeline);
        for route in [Route::Redis, Route::RedisOverHttp, Route::Rest].into_iter().chain(pipeline) {
            anyhow::ensure!(self.replies.contains_key(&route), "no {route:?} request succeeded");
        }
        for name in families.iter().map(|family| family.name) {
            anyhow::ensure!(self.families.contains(name), "no write to the {name} succeeded");
        }
        Ok(())
    }
}

impl fmt::Display for ModelStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { episodes, replies, not_applied, unknown, .. } = self;
        let total: usize = replies.values().sum();
        write!(f, "{total} replies {replies:?} in {episodes} histories, ")?;
        write!(f, "{not_applied} calls not applied, {unknown} unknown outcomes")
    }
}

/// Returns a report unless the search finds a linearization within `states_max` states.
pub(super) fn check(operations: &[ModelOperation], states_max: usize) -> Result<(), String> {
    let mut history = History::<Keyspace>::new();
    let mut previous_request = None;
    for (original_index, operation) in operations.iter().enumerate() {
        let ModelOperation { client, invoked, returned, .. } = *operation;
        let call = operation.call.clone();
        match operation.outcome.clone() {
            CallOutcome::Reply(outcome) => {
                let request = (client, invoked);
                let follows_previous = previous_request.replace(request) == Some(request);
                history.add_completed(CompletedOperation {
                    original_index,
                    call,
                    outcome,
                    invoked,
                    returned,
                    follows_previous,
                });
            }
            // Such a write may take effect even after the rest of its pipeline.
            CallOutcome::Unknown if !call.is_read() => {
                history.add_pending(call, PendingOperation { original_index, invoked })
            }
            CallOutcome::Unknown | CallOutcome::NotApplied(_) => {}
        }
    }
    match search(&history, states_max) {
        SearchOutcome::Linearizable => Ok(()),
        SearchOutcome::NotLinearizable(partial) => Err(describe(operations, partial)),
        SearchOutcome::LimitReached => {
            Err(format!("the search was undecided after {states_max} states"))
        }
    }
}

/// Shows the first operation whose reply no order explains, and the operations around it.
fn describe(operations: &[ModelOperation], partial: PartialLinearization<Keyspace>) -> String {
    let mut lines =
        vec![format!("no order of its {} operations explains the replies", operations.len())];
    let before = partial.order.iter().filter_map(|index| operations.get(*index));
    lines.extend(before.map(|operation| format!("  {operation}")));
    if let Some(offender) = partial.original_index.and_then(|index| operations.get(index)) {
        lines.push(format!("> {offender}"));
        for state in partial.states {
            lines.push(format!(
                "the keys may be {state}, for which the reply is {}",
                state.clone().call(&offender.call)
            ));
        }
        lines.push("at the same time".to_owned());
        let concurrent = operations.iter().enumerate().filter(|(index, other)| {
            other.invoked <= offender.returned
                && (other.returned >= offender.invoked || other.outcome == CallOutcome::Unknown)
                && partial.original_index != Some(*index)
                && !partial.order.contains(index)
        });
        lines.extend(
            concurrent.take(REPORTED_CONCURRENT_MAX).map(|(_, other)| format!("  {other}")),
        );
    }
    lines.join("\n    ")
}
