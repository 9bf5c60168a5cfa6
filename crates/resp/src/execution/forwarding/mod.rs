//! Runs a client's transaction on the appropriate node.
//!
//! A follower tries the steps that `placement.rs` lists, alternating between the leader and itself.
//! It continues with the next step only if the last one has applied nothing. Any other node runs
//! the transaction itself.

mod error_codec;
mod leader;
pub(crate) mod placement;
mod receipt_limits;
mod reply_codec;
pub(crate) mod request_codec;
mod response_codec;
mod script_lookup;

use std::{sync::Arc, time::Instant};

use kvstore_service::{ForwardTopic, RejectionReason};

use crate::{
    error::CommandError,
    execution::{
        executor::Executor,
        fallback::{
            Obstacle,
            TransactionOutcome::{self, Committed, Failed, NotApplied},
        },
        forwarding::{
            placement::{PlacementStep, next_placement},
            request_codec::encode_plan,
        },
        operation::{Operation, Operations},
        transaction_plan::TransactionPlan,
    },
    handler::run_state::CommandOrigin,
};

/// The result of trying a transaction on one node.
enum StepResult {
    Finished(TransactionOutcome),
    /// Nothing was applied, and the next step may succeed.
    TryNextStep,
}

impl Executor<'_> {
    /// Runs a transaction on the appropriate node.
    pub(super) async fn transact(&mut self, mut plan: TransactionPlan) -> TransactionOutcome {
        plan.withdrawn.clone_from(&self.withdrawn);
        if self.session.is_follower()
            && let StepResult::Finished(outcome) =
                Box::pin(self.transact_as_follower(&mut plan)).await
        {
            return outcome;
        }

        self.node.transact(self.session, self.caller, &mut self.client, plan).await
    }

    /// Takes the placement steps before the last one, which is [`PlacementStep::Local`].
    async fn transact_as_follower(&mut self, plan: &mut TransactionPlan) -> StepResult {
        plan.deadline = Some(Instant::now() + self.session.limits().time.lock_wait);
        let affinity = self.node.affinity(&plan.operations, &self.client);

        let mut previous = None;
        loop {
            let step = next_placement(self.session.is_follower(), affinity, previous);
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
        let outcome = self.node.transact(self.session, self.caller, &mut self.client, plan).await;
        if matches!(outcome, NotApplied(Obstacle::Conflict)) {
            // `has_large_reads` makes the client's next transaction start on this node. Only a
            // commit on this node updates that hint, so it could otherwise stay set forever.
            Arc::make_mut(&mut self.client).has_large_reads = false;
            return StepResult::TryNextStep;
        }
        StepResult::Finished(outcome)
    }

    async fn forward(&mut self, plan: &TransactionPlan, origin: CommandOrigin) -> StepResult {
        let mut plan = TransactionPlan { origin, ..plan.clone() };
        let mut response = self.ask_leader(&plan).await;
        // If the leader does not know a script's digest, send the script's source instead.
        if matches!(response, Ok(Some(NotApplied(Obstacle::ScriptMissing)))) {
            let Some(with_sources) = self.node.with_sources(&plan.operations) else {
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
        let request = encode_plan(self.caller, self.client.database, plan);
        let topic = ForwardTopic::RedisCommands;
        let Some(body) = self.session.forward(topic, request, &|| plan.is_withdrawn()).await?
        else {
            return Ok(None);
        };

        let mut response = TransactionOutcome::decode(&body, plan.is_removal_batch)
            .map_err(|error| RejectionReason::Unspecified.outcome_unknown(error))
            .map_err(kvstore_service::ServiceError::from)?;
        if let Committed(results) = &mut response {
            // The transaction has been applied, so its replies are sent even if the memory budget
            // is exhausted.
            let _ = results.meter.add(&self.node.reply_budget, body.len());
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
            Arc::make_mut(&mut self.client).database = database;
        }
    }
}
