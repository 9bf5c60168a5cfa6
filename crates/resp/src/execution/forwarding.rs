//! Runs a transaction on the node that `placement.rs` chooses, and runs the transactions of other
//! nodes.
//!
//! The leader writes the replies of a forwarded transaction to the log, as a *receipt*, so that
//! they survive a lost connection. It therefore declines a transaction with large reads, unless
//! that transaction has already conflicted on the follower. A pipeline then ends before its replies
//! outgrow a receipt, and the follower sends the rest again.
//!
//! A follower tries these steps in order, and continues only if a step has applied nothing. The
//! transaction's `Affinity` selects step 1, 2 or 4 as the first one.
//!
//! 1. `Leader` forwards the transaction, which the leader may decline.
//! 2. `LocalOnce` runs the transaction on this node, and gives up at the first conflict.
//! 3. `LeaderAfterConflict` forwards it again. The leader now accepts large reads and `PUBLISH`.
//! 4. `Local` runs the transaction on this node with all retries.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use bytes::Bytes;
use kvstore_service::{ForwardTopic, ForwardedRequest, RejectionReason, ResourceDemand};
use kvstore_types::{ForwardId, keep_alive, limits::ITEM_OVERHEAD_BYTES};
use tokio_util::sync::CancellationToken;

use crate::{
    commands::COMMAND_TABLE,
    error::CommandError,
    execution::{
        executor::Executor,
        fallback::{
            Obstacle,
            TransactionOutcome::{self, Committed, Failed, NotApplied},
        },
        forwarding_codec::{ForwardedPlan, encode_plan},
        operation::{Operation, Operations},
        placement::{Affinity, PlacementStep, next_placement},
        transaction::TransactionPlan,
    },
    handler::{
        command::{CommandCall, CommandOrigin},
        properties::{CommandFlag, CommandKind},
    },
    limits::SCRIPT_BYTES_MAX,
    lua::sha1_hex,
    node::{client::ClientSettings, script_cache::CompiledScript, state::RespNode},
};

/// The number of hexadecimal digits in the digest of a script.
const SHA1_HEX_DIGITS: usize = 40;

impl Executor<'_> {
    /// Runs a transaction on the appropriate node.
    pub(super) async fn transact(&mut self, mut plan: TransactionPlan) -> TransactionOutcome {
        plan.withdrawn.clone_from(&self.withdrawn);
        if self.session.is_follower()
            && let Some(outcome) = Box::pin(self.transact_as_follower(&mut plan)).await
        {
            return outcome;
        }

        self.node.transact(self.session, self.caller, &mut self.client, plan).await
    }

    /// Takes the placement steps before [`PlacementStep::Local`]. Returns `None` if that one remains.
    async fn transact_as_follower(
        &mut self,
        plan: &mut TransactionPlan,
    ) -> Option<TransactionOutcome> {
        plan.deadline = Some(Instant::now() + self.session.limits().time.lock_wait);
        let affinity = self.node.affinity(&plan.operations, &self.client);

        let mut previous = None;
        loop {
            let step = next_placement(self.session.is_follower(), affinity, previous);
            let outcome = match step {
                PlacementStep::Leader => self.forward(plan, CommandOrigin::Follower).await,
                PlacementStep::LocalOnce => self.try_locally(plan).await,
                PlacementStep::LeaderAfterConflict => {
                    self.forward(plan, CommandOrigin::FollowerAfterConflict).await
                }
                PlacementStep::Local => return None,
            };
            if outcome.is_some() {
                return outcome;
            }

            previous = Some(step);
        }
    }

    /// Returns `None` after a conflict.
    async fn try_locally(&mut self, plan: &TransactionPlan) -> Option<TransactionOutcome> {
        let plan = TransactionPlan { retries: 0, ..plan.clone() };
        let outcome = self.node.transact(self.session, self.caller, &mut self.client, plan).await;
        if matches!(outcome, NotApplied(Obstacle::Conflict)) {
            // `has_large_reads` makes the client's next transaction start on this node. Only a
            // commit on this node updates that hint, so it could otherwise stay set forever.
            Arc::make_mut(&mut self.client).has_large_reads = false;
            return None;
        }
        Some(outcome)
    }

    /// Returns `None` if the leader has not applied anything.
    async fn forward(
        &mut self,
        plan: &TransactionPlan,
        origin: CommandOrigin,
    ) -> Option<TransactionOutcome> {
        let mut plan = TransactionPlan { origin, ..plan.clone() };
        let mut response = self.ask_leader(&plan).await;
        // If the leader does not know a script's digest, send the script's source instead.
        if matches!(response, Ok(Some(NotApplied(Obstacle::ScriptMissing)))) {
            plan.operations = self.node.with_sources(&plan.operations)?;
            response = self.ask_leader(&plan).await;
        }

        let outcome = match response {
            Ok(None | Some(NotApplied(Obstacle::NeedsOrigin | Obstacle::ScriptMissing))) => None,
            Ok(Some(outcome)) => Some(outcome),
            Err(error) => self.outcome_without_response(&plan.operations, error),
        };

        if let Some(Committed(done)) = &outcome {
            self.apply_selects(&plan.operations, done.results.len());
        }
        outcome
    }

    /// Returns the outcome after forwarding has failed, or `None` if this node can try instead.
    fn outcome_without_response(
        &self,
        operations: &Operations,
        error: CommandError,
    ) -> Option<TransactionOutcome> {
        // A script that uses no keys needs no leader. The filter includes every operation.
        if error.is_unavailable() && operations.keys(self.client.database, |_| true).is_empty() {
            return None;
        }

        // Reads are safe to repeat, but writes may already have been applied.
        let may_write = operations.iter().any(Operation::may_write);
        may_write.then_some(Failed(error))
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
}

impl RespNode {
    /// Runs the transactions of followers until `shutdown` is canceled.
    pub(crate) async fn serve_followers(self: Arc<Self>, shutdown: CancellationToken) {
        let topic = ForwardTopic::RedisCommands;
        self.service
            .serve_forwarded(topic, &shutdown, |request| Arc::clone(&self).answer_follower(request))
            .await;
    }

    async fn answer_follower(self: Arc<Self>, request: ForwardedRequest) {
        let outcome = self.respond(&request.body, request.id).await;
        if matches!(&outcome, Some(Failed(error)) if error.is_outcome_unknown()) {
            // Send no response. The follower looks for the receipt in its own log instead.
            return;
        }

        // The replies stay reserved until the response has been sent.
        let body = outcome.as_ref().and_then(TransactionOutcome::encode);
        let meter = match outcome {
            Some(Committed(done)) => Some(done.meter),
            _ => None,
        };
        drop(request.response.send(body.map(|body| keep_alive(body, meter))));
    }

    /// Returns `None` for a request that this version does not understand.
    async fn respond(
        self: &Arc<Self>,
        body: &Bytes,
        id: Option<ForwardId>,
    ) -> Option<TransactionOutcome> {
        let ForwardedPlan { caller, database, mut plan } = ForwardedPlan::decode(body).ok()?;
        plan.forward_id = id;

        if plan.operations.calls().any(|call| self.lacks_script_of(call)) {
            return Some(NotApplied(Obstacle::ScriptMissing));
        }

        let keys: usize =
            plan.operations.calls().map(|call| call.spec.keys_max(call.arguments.len())).sum();
        let demand = ResourceDemand::Entries { bytes: (keys * ITEM_OVERHEAD_BYTES) as u64 };
        let caller = Arc::new(caller);
        // The leader knows nothing about the client's connection except its database.
        let placeholder = ClientSettings::new(0, None, Instant::now());
        let mut client = Arc::new(ClientSettings { database, ..placeholder });

        Some(match self.service.enter(&caller, demand) {
            Ok(session) => self.transact(&session, &caller, &mut client, plan).await,
            Err(error) => error.into(),
        })
    }

    /// Returns the node that suits a transaction. Affinities are ordered as `Leader`, `LocalFirst`
    /// and `Local`, so taking the maximum lets a single call that prefers this node prevail.
    fn affinity(&self, operations: &[Operation], client: &ClientSettings) -> Affinity {
        let expects_large_reads = client.has_large_reads
            && operations.iter().flat_map(Operation::calls).any(|call| !call.spec.writes());
        let mut affinity = if operations.iter().any(Operation::may_write) && !expects_large_reads {
            Affinity::Leader
        } else {
            Affinity::LocalFirst
        };

        for operation in operations {
            for call in operation.calls() {
                affinity = affinity.max(self.affinity_of_call(operation, call));
            }
        }
        affinity
    }

    fn affinity_of_call(&self, operation: &Operation, call: &CommandCall) -> Affinity {
        let spec = call.spec;
        if spec.has(CommandFlag::Publishes) {
            return Affinity::LocalFirst;
        }

        // The effect of a queued `SELECT` depends on whether the `EXEC` succeeds.
        let is_queued_select = spec.has(CommandFlag::Selects) && operation.is_exec();
        if spec.has(CommandFlag::NodeLocal) || is_queued_select {
            return Affinity::Local;
        }

        match spec.kind {
            CommandKind::Session | CommandKind::Listing => Affinity::Local,
            CommandKind::Script => match self.script_of(call) {
                // The script's last run called a command that depends on this node.
                Some(script) if script.uses_node.load(Ordering::Relaxed) => Affinity::LocalFirst,
                Some(_) => Affinity::Leader,
                // The command must also add the script to this node's cache.
                None => Affinity::LocalFirst,
            },
            _ => Affinity::Leader,
        }
    }

    /// Returns whether a call names a script by a digest that this node does not know.
    fn lacks_script_of(&self, call: &CommandCall) -> bool {
        call.spec.options.with_source.is_some() && self.script_of(call).is_none()
    }

    /// Returns the cached script of an `EVAL` or `EVALSHA`.
    fn script_of(&self, call: &CommandCall) -> Option<Arc<CompiledScript>> {
        let script = call.arguments.first()?;
        // Only commands such as `EVALSHA` have a counterpart that takes the source.
        let is_digest = call.spec.options.with_source.is_some();
        let sha = if is_digest {
            let digest = cut_after_excess_byte(script, SHA1_HEX_DIGITS);
            std::str::from_utf8(digest).ok()?.to_ascii_lowercase()
        } else {
            sha1_hex(cut_after_excess_byte(script, SCRIPT_BYTES_MAX))
        };
        self.scripts.lock().get(&sha)
    }

    /// Turns each `EVALSHA` into an `EVAL`. Returns `None` if this node lacks one of the scripts.
    fn with_sources(&self, operations: &[Operation]) -> Option<Operations> {
        let mut operations = operations.to_vec();
        let calls = operations.iter_mut().flat_map(|operation| match operation {
            Operation::Command(call) => std::slice::from_mut(call),
            Operation::Exec(calls, _) => calls,
        });

        for call in calls {
            if let Some(name) = call.spec.options.with_source {
                *call.arguments.first_mut()? = self.script_of(call)?.source.clone();
                let (_, spec) = COMMAND_TABLE.find(name.as_bytes())?;
                call.spec = spec;
            }
        }

        Some(Operations::new(operations))
    }
}

/// Bounds the work for an argument that is too long. One excess byte is kept, so that the shortened
/// argument cannot match a valid script or digest.
fn cut_after_excess_byte(argument: &[u8], bytes_max: usize) -> &[u8] {
    argument.get(..=bytes_max).unwrap_or(argument)
}
