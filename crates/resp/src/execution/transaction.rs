//! Runs operations as one transaction on this node, for a client or for a follower.

use std::{sync::Arc, time::Instant};

use kvstore_service::{Caller, Session, TransactionSpec, TransactionView, mutant};
use kvstore_types::ForwardId;
use smallvec::SmallVec;
use tokio_util::sync::CancellationToken;

use crate::{
    commands::COMMAND_TABLE,
    error::ABANDONED,
    execution::{
        fallback::{
            Obstacle,
            TransactionOutcome::{self, Committed, Failed, NotApplied, PartlyRemoved},
        },
        operation::{CommandResults, Operation, Operations, prefetch_members},
    },
    handler::{
        command::{CommandContext, CommandOrigin, RemovalBatch, RunState},
        deadline::Deadline,
    },
    limits::{
        CONTENDED_READ_BYTES_MAX, LOGGED_READ_BYTES_MAX, LOGGED_READ_BYTES_PER_WRITE,
        PREFETCHED_COMMANDS_MAX, REMOVAL_BATCH_ELEMENTS,
    },
    node::{client::ClientSettings, state::RespNode},
};

/// Everything that a node needs to run a transaction for a client.
#[derive(Clone)]
pub(crate) struct TransactionPlan {
    pub(crate) operations: Operations,
    /// Whether the only command removes part of a range.
    pub(crate) is_removal_batch: bool,
    /// Whether it may return the results of only the first operations, without running the others.
    pub(crate) may_end_early: bool,
    pub(crate) origin: CommandOrigin,
    pub(crate) retries: u32,
    /// The deadline for waiting and retrying, if it has started on a follower.
    pub(crate) deadline: Option<Instant>,
    /// The ID under which a follower expects the results in the log.
    pub(crate) forward_id: Option<ForwardId>,
    /// Once this is canceled, no further attempt starts.
    pub(crate) withdrawn: Option<CancellationToken>,
}

impl TransactionPlan {
    pub(super) fn new(operations: Operations, retries: u32) -> Self {
        Self {
            may_end_early: operations.len() > 1,
            operations,
            is_removal_batch: false,
            origin: CommandOrigin::Client,
            retries,
            deadline: None,
            forward_id: None,
            withdrawn: None,
        }
    }

    pub(super) fn is_withdrawn(&self) -> bool {
        self.withdrawn.as_ref().is_some_and(CancellationToken::is_cancelled)
    }

    /// Runs the operations in order. A failed one does not affect the others, unless it has run out
    /// of a resource that they share. An `Err` rolls the transaction back.
    fn run(
        &self,
        context: &mut CommandContext<'_>,
        end: Instant,
    ) -> Result<TransactionOutcome, TransactionOutcome> {
        if self.is_withdrawn() {
            return Err(ABANDONED.into());
        }

        context.state.origin = self.origin;
        context.state.removal = self.is_removal_batch.then_some(RemovalBatch {
            elements_left: REMOVAL_BATCH_ELEMENTS,
            is_incomplete: false,
            indexes: None,
        });

        let mut results = SmallVec::with_capacity(self.operations.len());
        let mut wire_bytes = 0;
        let must_fit_receipt =
            self.may_end_early && self.origin == CommandOrigin::FollowerAfterConflict;
        'all: for operations in self.operations.chunks(PREFETCHED_COMMANDS_MAX) {
            prefetch_members(context, operations.iter().flat_map(Operation::calls));
            for operation in operations {
                let writes = context.state.writes;
                match operation.run(context, &mut wire_bytes) {
                    _ if context.state.needs_origin => {
                        return Err(NotApplied(Obstacle::NeedsOrigin));
                    }
                    Err(error)
                        if self.may_end_early && error.is_timeout() && Instant::now() >= end =>
                    {
                        break 'all;
                    }
                    Err(error)
                        if error.is_resource_exhaustion() || context.view.is_interrupted() =>
                    {
                        return Err(error.into());
                    }
                    result
                        if must_fit_receipt
                            && context.state.read_reply_bytes > CONTENDED_READ_BYTES_MAX =>
                    {
                        // The follower runs every operation that has no result, so only a read may
                        // be left out. Without an earlier write, nothing is logged anyway.
                        if writes == 0 || context.state.writes > writes {
                            results.push(result);
                        }
                        break 'all;
                    }
                    result => results.push(result),
                }
            }
        }
        if context.state.has_flushed && self.operations.len() > 1 {
            return Err(NotApplied(Obstacle::Flush));
        }
        if context.state.writes > 0 {
            let is_large = has_large_reads(context.state);
            if is_large && self.origin == CommandOrigin::Follower {
                return Err(NotApplied(Obstacle::NeedsOrigin));
            }
            if is_large != context.client.has_large_reads && context.node.service.is_follower() {
                context.settings_mut().has_large_reads = is_large;
            }
        }
        context.state.hashes.evict_all(context.view)?;
        if !context.state.has_added {
            context.view.mark_as_removal();
        }

        let results = CommandResults { results, meter: std::mem::take(&mut context.state.meter) };
        let outcome = match context.state.removal.take() {
            Some(batch) if batch.is_incomplete => PartlyRemoved(results, batch.indexes),
            _ => Committed(results),
        };
        context.view.attach_receipt(self.forward_id, || outcome.receipt());
        Ok(outcome)
    }

    /// Returns whether a full disk could accept some of the writes and reject others.
    fn is_divisible(&self) -> bool {
        self.operations.iter().filter(|operation| operation.may_write()).nth(1).is_some()
    }
}

impl RespNode {
    /// Runs a transaction and applies its changes to the client's settings.
    pub(super) async fn transact(
        self: &Arc<Self>,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        client: &mut Arc<ClientSettings>,
        plan: TransactionPlan,
    ) -> TransactionOutcome {
        let mut steps = 0;
        let mut may_block = false;
        plan.operations.calls().for_each(|call| {
            steps += call.steps();
            may_block |= call.spec.may_block();
        });
        let transaction = TransactionSpec {
            caller: Arc::clone(caller),
            keys: plan.operations.keys(client.database, |_| true),
            steps,
            may_block,
            retries: plan.retries,
            is_divisible: plan.is_divisible(),
            is_pipeline: plan.operations.len() > 1,
            deadline: plan.deadline,
        };
        let replies_early = mutant::is_enabled("read-before-sync")
            && !plan.operations.iter().all(Operation::may_write);
        let is_pipeline = transaction.is_pipeline;
        let node = Arc::clone(self);
        let original_client = Arc::clone(client);
        let closure = move |view: &mut TransactionView| {
            let mut client = Arc::clone(&original_client);
            let mut state = RunState::default();
            let limits = view.time_limits();
            let time = if plan.may_end_early { limits.pipeline } else { limits.transaction };
            let end = view.started() + time;
            let deadline =
                Deadline::at(view.time_limit().map_or(end, |limit| limit.min(end))).on(view);
            let mut context = CommandContext {
                node: &node,
                table: &COMMAND_TABLE,
                client: &mut client,
                view,
                state: &mut state,
                deadline: &deadline,
            };
            plan.run(&mut context, end).map(|outcome| (outcome, client, state.counted))
        };
        let result = if replies_early {
            let (sender, mut early) = tokio::sync::mpsc::unbounded_channel();
            let closure = move |view: &mut TransactionView| {
                closure(view).map(|done| sender.send(done).is_ok())
            };
            let reply = async move {
                tokio::select! {
                    biased;
                    Some(done) = early.recv() => Ok(Some(Ok(done))),
                    done = session.transact(&self.transactions, transaction, closure) => {
                        Ok(done?.transpose().map(|_| early.try_recv().ok()).transpose())
                    }
                }
            };
            Box::pin(reply).await
        } else {
            session.transact(&self.transactions, transaction, closure).await
        };

        match result.unwrap_or_else(|error| Some(Err(error.into()))) {
            // Until `_counted` is dropped, the subscribers that `PUBLISH` counted as receivers cannot
            // finish unsubscribing. The transaction's messages are in the log by now.
            Some(Ok((outcome, new_client, _counted))) => {
                *client = new_client;
                outcome
            }
            Some(Err(Failed(error))) if is_pipeline && error.is_too_large_to_read() => {
                NotApplied(Obstacle::LargeValues)
            }
            Some(Err(outcome)) => outcome,
            None => NotApplied(Obstacle::Conflict),
        }
    }
}

/// Returns whether a receipt with the replies so far would make the log grow with reads.
fn has_large_reads(state: &RunState) -> bool {
    state.read_reply_bytes
        > (state.writes.max(1) * LOGGED_READ_BYTES_PER_WRITE).min(LOGGED_READ_BYTES_MAX)
}
