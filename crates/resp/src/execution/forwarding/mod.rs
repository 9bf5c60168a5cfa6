//! Sends a follower's transactions to the leader.
//!
//! A follower tries the steps that `placement.rs` lists, alternating between the leader and itself.
//! It continues with the next step only if the last one has applied nothing. `leader.rs` runs the
//! forwarded transactions, and the codecs encode the requests and the responses.

mod error_codec;
mod leader;
mod placement;
mod receipt_limits;
mod reply_codec;
mod request_codec;
mod response_codec;
mod script_lookup;

use std::{sync::Arc, time::Instant};

use kvstore_service::{ForwardTopic, RejectionReason};

use self::{
    placement::{Affinity, PlacementStep, next_placement},
    request_codec::encode_plan,
    script_lookup::with_sources,
};
use super::{
    RunContext,
    fallback::{
        Obstacle,
        TransactionOutcome::{self, Committed, Failed, NotApplied},
    },
    operation::{Operation, Operations},
    transaction::TransactionPlan,
};
use crate::{
    error::CommandError,
    handler::{properties::CommandKind, run_state::CommandOrigin},
    node::{
        client::ClientSettings,
        tracking::table::{KeyRead, Validity},
    },
};

/// The result of trying a transaction on one node.
pub(super) enum StepResult {
    Finished(TransactionOutcome),
    /// Nothing was applied, and the next step may succeed.
    TryNextStep,
}

/// Finds the node for one transaction of a follower's client.
pub(super) struct Follower<'a> {
    context: RunContext<'a>,
    client: &'a mut Arc<ClientSettings>,
}

impl<'a> Follower<'a> {
    pub(super) const fn new(context: RunContext<'a>, client: &'a mut Arc<ClientSettings>) -> Self {
        Self { context, client }
    }

    /// Takes the placement steps before the last one, which is [`PlacementStep::Local`].
    pub(super) async fn place(mut self, plan: &mut TransactionPlan) -> StepResult {
        plan.deadline = Some(Instant::now() + self.context.session.limits().time.lock_wait);
        let affinity = Affinity::of(self.context.node, &plan.operations, self.client);

        let mut previous = None;
        loop {
            let step = next_placement(self.context.session.is_follower(), affinity, previous);
            let result = match step {
                PlacementStep::Leader => self.forward(plan, CommandOrigin::Follower).await,
                PlacementStep::LocalOnce => self.try_locally(plan).await,
                PlacementStep::LeaderAfterConflict => {
                    self.forward(plan, CommandOrigin::FollowerAfterConflict).await
                }
                PlacementStep::Local => return StepResult::TryNextStep,
            };
            if let StepResult::Finished(_) = result {
                return result;
            }

            previous = Some(step);
        }
    }

    /// Runs the transaction on this node, and gives up at the first conflict.
    async fn try_locally(&mut self, plan: &TransactionPlan) -> StepResult {
        let plan = TransactionPlan { retries: 0, ..plan.clone() };
        let outcome = plan.execute_locally(self.context, self.client).await;
        if matches!(outcome, NotApplied(Obstacle::Conflict)) {
            // `has_large_reads` makes the client's next transaction start on this node. Only a
            // commit on this node updates that hint, so it could otherwise stay set forever.
            Arc::make_mut(self.client).has_large_reads = false;
            return StepResult::TryNextStep;
        }
        StepResult::Finished(outcome)
    }

    async fn forward(&mut self, plan: &TransactionPlan, origin: CommandOrigin) -> StepResult {
        let mut plan = TransactionPlan { origin, ..plan.clone() };
        let mut response = self.ask_leader(&plan).await;
        // If the leader does not know a script's digest, send the script's source instead.
        if matches!(response, Ok(Some(NotApplied(Obstacle::ScriptMissing)))) {
            let Some(with_sources) = with_sources(&self.context.node.scripts, &plan.operations)
            else {
                return StepResult::TryNextStep;
            };
            plan.operations = with_sources;
            response = self.ask_leader(&plan).await;
        }

        let outcome = match response {
            Ok(Some(outcome)) => outcome,
            Ok(None) => return StepResult::TryNextStep,
            Err(error) => return self.result_without_response(&plan.operations, error),
        };
        match &outcome {
            NotApplied(Obstacle::NeedsOrigin | Obstacle::ScriptMissing) => {
                return StepResult::TryNextStep;
            }
            Committed(committed) => {
                self.invalidate_forwarded_reads(&plan.operations);
                self.apply_selects(&plan.operations, committed.results.len());
            }
            _ => {}
        }
        StepResult::Finished(outcome)
    }

    /// Returns the leader's response, or `None` if the leader declines the transaction.
    async fn ask_leader(
        &self,
        plan: &TransactionPlan,
    ) -> Result<Option<TransactionOutcome>, CommandError> {
        let request = encode_plan(self.context.caller, self.client.database, plan);
        let topic = ForwardTopic::RedisCommands;
        let Some(body) =
            self.context.session.forward(topic, request, &|| plan.is_withdrawn()).await?
        else {
            return Ok(None);
        };

        let mut response = TransactionOutcome::decode(&body, plan.is_removal_batch)
            .map_err(|error| RejectionReason::Unspecified.outcome_unknown(error))
            .map_err(kvstore_service::ServiceError::from)?;
        if let Committed(results) = &mut response {
            // The transaction has been applied, so its replies are sent even if the memory budget
            // is exhausted.
            let _ = results.meter.add(&self.context.node.reply_budget, body.len());
        }
        Ok(Some(response))
    }

    fn result_without_response(&self, operations: &Operations, error: CommandError) -> StepResult {
        // A script that uses no keys needs no leader.
        if error.is_unavailable() && operations.keys(self.client.database, |_| true).is_empty() {
            return StepResult::TryNextStep;
        }

        // Reads are safe to repeat, but writes may already have been applied.
        if operations.iter().any(Operation::may_write) {
            StepResult::Finished(Failed(error))
        } else {
            StepResult::TryNextStep
        }
    }

    /// Selects the database that the first `finished` operations have selected on the leader.
    fn apply_selects(&mut self, operations: &[Operation], finished: usize) {
        let calls = operations.iter().take(finished).flat_map(Operation::calls);
        let database =
            calls.fold(self.client.database, |database, call| call.database_after(database));
        if database != self.client.database {
            Arc::make_mut(self.client).database = database;
        }
    }

    /// Keeps a client-side cache correct after the leader has run its connection's reads. This node
    /// does not learn their deadlines or a script's keys, so the client must not keep those replies.
    fn invalidate_forwarded_reads(&self, operations: &[Operation]) {
        let Some(id) = self.client.id_for_tracked_reads() else { return };
        let mut table = self.context.node.tracker.table.lock();

        let mut database = self.client.database;
        for call in operations.iter().flat_map(Operation::calls) {
            database = call.database_after(database);
            if call.spec.kind == CommandKind::Script {
                table.invalidate_whole_cache(id);
            }
            if !call.spec.is_cacheable() {
                continue;
            }

            for name in call.spec.key_names(&call.arguments) {
                if let Ok(key) = database.key(name) {
                    table.track(
                        id,
                        KeyRead {
                            key,
                            name: name.clone(),
                            revision: None,
                            validity: Validity::Unknown,
                        },
                    );
                }
            }
        }
    }
}
