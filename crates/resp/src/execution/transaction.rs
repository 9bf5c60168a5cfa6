//! Runs operations as one transaction.
//!
//! The service locks the keys, and calls `TransactionPlan::run_on_view` in each attempt until a commit
//! does not conflict. That call ends in one of three ways:
//!
//! - All operations have run, and the transaction commits.
//! - A pipeline *ends early*, because its time is over or its replies are too large for the log
//!   (see `forwarding/receipt_limits.rs`). The finished operations commit, and the executor
//!   schedules the others again.
//! - The changes are rolled back, for example because a shared resource is exhausted.

use std::{sync::Arc, time::Instant};

use kvstore_service::{Caller, TransactionSpec, deliberate_bug};
use kvstore_structures::{TransactionView, ViewError};
use kvstore_types::ForwardId;
use smallvec::SmallVec;
use tokio_util::sync::CancellationToken;

use super::{
    RunContext,
    fallback::{
        Obstacle,
        TransactionOutcome::{self, Committed, Failed, NotApplied, PartlyRemoved},
    },
    forwarding::{Follower, StepResult},
    operation::{CommandResults, Operation, Operations},
    prefetch::prefetch_members,
    shards::count_related,
};
use crate::{
    commands::COMMAND_TABLE,
    data::{databases::DatabaseNumber, deadline::Deadline},
    error::{ABANDONED, CommandError},
    handler::{
        command::{CommandContext, CommandResult},
        properties::{CommandFlag, CommandKind},
        run_state::{CommandOrigin, NodeUse, RemovalBatch, RunState},
        side_effects::PostponedEffects,
    },
    limits::{PREFETCHED_COMMANDS_MAX, REMOVAL_BATCH_ELEMENTS},
    node::{channels::CountedReceivers, client::ClientSettings, state::RespNode},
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

/// Operations whose changes may be committed.
struct PreparedCommit {
    outcome: TransactionOutcome,
    /// The client's settings after the operations.
    client: Arc<ClientSettings>,
    counted: CountedReceivers,
    has_flushed: bool,
    postponed: PostponedEffects,
}

/// The outcome of operations whose changes are undone.
type Rollback = TransactionOutcome;

type ViewResult = Result<PreparedCommit, Box<(Rollback, PostponedEffects)>>;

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

    /// Runs the transaction on the appropriate node, and applies its changes to the client's
    /// settings.
    pub(super) async fn execute(
        mut self,
        context: RunContext<'_>,
        client: &mut Arc<ClientSettings>,
    ) -> TransactionOutcome {
        if context.session.is_follower()
            && let StepResult::Finished(outcome) =
                Box::pin(Follower::new(context, client).place(&mut self)).await
        {
            return outcome;
        }

        self.execute_locally(context, client).await
    }

    /// Like [`Self::execute`], but always on this node.
    pub(super) async fn execute_locally(
        self,
        context: RunContext<'_>,
        client: &mut Arc<ClientSettings>,
    ) -> TransactionOutcome {
        let RunContext { node, session, caller } = context;
        let spec = self.spec(caller, client.database);
        let is_pipeline = spec.is_pipeline;
        let replies_early = deliberate_bug::is_enabled("read-before-sync")
            && !self.operations.iter().all(Operation::may_write);

        let owned_node = Arc::clone(node);
        let original_client = Arc::clone(client);
        let closure =
            move |view: &mut TransactionView| self.run_on_view(&owned_node, &original_client, view);
        let result = if replies_early {
            Box::pin(reply_before_commit(context, spec, closure)).await
        } else {
            session.transact(spec, closure).await
        };

        let last_attempt = match result {
            Ok(Some(last_attempt)) => last_attempt.map_err(|rollback| *rollback),
            Ok(None) => return NotApplied(Obstacle::Conflict),
            Err(error) => Err((error.into(), PostponedEffects::default())),
        };
        match last_attempt {
            // Until `_counted` is dropped, the subscribers that `PUBLISH` counted as receivers
            // cannot finish unsubscribing. The transaction's messages are in the log by now.
            Ok(PreparedCommit {
                outcome,
                client: new_client,
                counted: _counted,
                has_flushed,
                postponed,
            }) => {
                postponed.apply(node);
                if has_flushed {
                    node.tracker.table.lock().invalidate_everything();
                }
                *client = new_client;
                outcome
            }
            Err((Failed(error), _)) if is_pipeline && error.is_too_large_to_read() => {
                NotApplied(Obstacle::LargeValues)
            }
            Err((outcome, postponed)) => {
                postponed.apply(node);
                outcome
            }
        }
    }

    /// Describes the transaction to the service, which locks its keys and chooses its thread.
    #[inline]
    fn spec(&self, caller: &Arc<Caller>, database: DatabaseNumber) -> TransactionSpec {
        let mut steps = 0;
        let mut may_block = false;
        let mut calls_functions = false;
        let mut runs_scripts = false;
        for operation in self.operations.iter() {
            for call in operation.calls() {
                steps += call.steps();
                may_block |= call.may_block();
                calls_functions |= call.spec.has(CommandFlag::CallsFunction);
                runs_scripts |= call.spec.kind == CommandKind::Script;
            }
        }

        TransactionSpec {
            caller: Arc::clone(caller),
            keys: self.operations.keys(database, |_| true),
            steps,
            may_block,
            calls_functions,
            runs_scripts,
            retries: self.retries,
            is_divisible: self.is_divisible(),
            is_pipeline: self.operations.len() > 1,
            deadline: self.deadline,
        }
    }

    /// Returns whether a full disk could accept some of the writes and reject others, which
    /// requires at least two operations that may write.
    fn is_divisible(&self) -> bool {
        let mut writes = self.operations.iter().filter(|operation| operation.may_write());
        let second_write = writes.nth(1);
        second_write.is_some()
    }

    /// Runs the operations on a view. Each attempt starts from the client's original settings.
    #[inline]
    fn run_on_view(
        &self,
        node: &RespNode,
        original_client: &Arc<ClientSettings>,
        view: &mut TransactionView,
    ) -> ViewResult {
        let mut client = Arc::clone(original_client);
        let mut state = RunState::default();

        // The transaction's own time is over at `end`. The view may have an earlier limit, at which
        // the commands must stop because they delay other transactions.
        let limits = view.time_limits();
        let time = if self.may_end_early { limits.pipeline } else { limits.transaction };
        let end = view.started() + time;
        let earliest_end = view.time_limit().map_or(end, |limit| limit.min(end));
        let deadline = Deadline::at(earliest_end).on(view);

        let mut context = CommandContext {
            node,
            table: &COMMAND_TABLE,
            client: &mut client,
            view,
            state: &mut state,
            deadline: &deadline,
        };
        let outcome = match self.prepare_commit(&mut context, end) {
            Ok(outcome) => outcome,
            Err(rollback) => return Err(Box::new((rollback, state.postponed))),
        };
        Ok(PreparedCommit {
            outcome,
            client,
            counted: state.counted,
            has_flushed: state.effects.has_flushed(),
            postponed: state.postponed,
        })
    }

    /// Runs the operations and prepares the view for its commit.
    fn prepare_commit(
        &self,
        context: &mut CommandContext<'_>,
        end: Instant,
    ) -> Result<TransactionOutcome, Rollback> {
        if self.is_withdrawn() {
            return Err(ABANDONED.into());
        }

        context.state.node_use = NodeUse::new(self.origin);
        if self.is_removal_batch {
            let elements_left = REMOVAL_BATCH_ELEMENTS;
            context.state.removal =
                Some(RemovalBatch { elements_left, is_incomplete: false, indexes: None });
        }

        let database = context.client.database;
        let results = self.run_operations(context, end)?;

        // A flush, such as `FLUSHDB` in a script, must not share its transaction with other
        // operations.
        if context.state.effects.has_flushed() && self.operations.len() > 1 {
            return Err(NotApplied(Obstacle::Flush));
        }
        self.check_size_of_reads(context).map_err(NotApplied)?;

        if self.operations.len() > 1
            && context.view.spans_shards()?
            && count_related(&self.operations, database) < self.operations.len()
        {
            // Even the check of the reads would span shards.
            context.view.give_up();
            return Err(NotApplied(Obstacle::SeveralShards));
        }

        // A full disk does not stop commands that have only removed data.
        if !context.state.effects.has_added() {
            context.view.mark_as_removal();
        }
        for audit in context.state.effects.take_audits() {
            context.view.audit_on_commit(audit);
        }
        if let Some(tracking) = &context.client.tracking
            && tracking.options.skips_own_writes
        {
            context.view.report_revision_to(&tracking.options.own_commits);
        }

        let results = CommandResults { results, meter: std::mem::take(&mut context.state.meter) };
        // The caller gets this outcome only if the commit succeeds.
        let outcome = match context.state.removal.take() {
            Some(batch) if batch.is_incomplete => PartlyRemoved(results, batch.indexes),
            _ => Committed(results),
        };
        context.view.attach_receipt(self.forward_id, || outcome.receipt());
        Ok(outcome)
    }

    /// Runs the operations in order, and returns the results of those that are finished. A failed
    /// operation does not affect the others, unless it has run out of a resource that they share.
    #[inline]
    fn run_operations(
        &self,
        context: &mut CommandContext<'_>,
        end: Instant,
    ) -> Result<SmallVec<CommandResult, 1>, Rollback> {
        let mut results = SmallVec::with_capacity(self.operations.len());
        let mut wire_bytes = 0;

        for (index, operation) in self.operations.iter().enumerate() {
            if index.is_multiple_of(PREFETCHED_COMMANDS_MAX) {
                let upcoming = self.operations.iter().skip(index).take(PREFETCHED_COMMANDS_MAX);
                prefetch_members(context, upcoming.flat_map(Operation::calls));
            }

            let writes_before = context.state.effects.writes();
            context.state.operation.set_random_seed(self.operations.random_seed(index));
            let result = operation.run(context, &mut wire_bytes);
            if context.state.node_use.needs_origin() {
                return Err(NotApplied(Obstacle::NeedsOrigin));
            }
            let result = match result {
                Err(error) if self.ends_early_after(&error, end) => break,
                Err(error) if error.is_resource_exhaustion() || context.view.is_interrupted() => {
                    return Err(error.into());
                }
                result => result,
            };

            if self.has_filled_receipt(context.state) {
                // A read after a write loses its result, so that its large reply stays out of the
                // log. The follower then repeats that read.
                let is_read_after_write =
                    writes_before > 0 && context.state.effects.writes() == writes_before;
                if !is_read_after_write {
                    results.push(result);
                }
                break;
            }
            results.push(result);
        }
        Ok(results)
    }

    /// Returns whether an operation has failed only because its pipeline's time is over.
    fn ends_early_after(&self, error: &CommandError, end: Instant) -> bool {
        self.may_end_early && error.is_timeout() && Instant::now() >= end
    }
}

/// Returns the first successful attempt without waiting for its commit. This is the deliberate
/// bug `read-before-sync`, which tests enable to prove that they detect it.
async fn reply_before_commit(
    context: RunContext<'_>,
    spec: TransactionSpec,
    closure: impl Fn(&mut TransactionView) -> ViewResult + Send + 'static,
) -> Result<Option<ViewResult>, ViewError> {
    let (sender, mut early) = tokio::sync::mpsc::unbounded_channel();
    let closure =
        move |view: &mut TransactionView| closure(view).map(|done| sender.send(done).is_ok());

    tokio::select! {
        biased;
        Some(done) = early.recv() => Ok(Some(Ok(done))),
        done = context.session.transact(spec, closure) => {
            // The channel has a result if the last attempt succeeded.
            let Some(last_attempt) = done? else { return Ok(None) };
            Ok(last_attempt.map(|_| early.try_recv().ok()).transpose())
        }
    }
}
