//! Runs operations as one transaction on this node, for a client or for a follower. The results of
//! a follower's transaction are written to the log with its changes, as a *receipt*.
//!
//! The service calls `attempt` again after a conflict. An attempt ends in one of three ways:
//!
//! - All operations have run, and the transaction commits.
//! - A pipeline *ends early*, because its time is over or its replies fill a receipt. The finished
//!   operations commit, and the caller schedules those that have no result again.
//! - The attempt is rolled back, for example because a shared resource is exhausted, or because a
//!   forwarded transaction must run on its *origin*, which is the node of its client.

use std::{ops::ControlFlow, sync::Arc, time::Instant};

use kvstore_service::{Caller, Session, TransactionSpec, TransactionView, ViewError, mutant};
use kvstore_types::ForwardId;
use smallvec::SmallVec;
use tokio_util::sync::CancellationToken;

use crate::{
    commands::COMMAND_TABLE,
    data::databases::DatabaseNumber,
    error::{ABANDONED, CommandError},
    execution::{
        fallback::{
            Obstacle,
            TransactionOutcome::{self, Committed, Failed, NotApplied, PartlyRemoved},
        },
        operation::{CommandResults, Operation, Operations, prefetch_members},
    },
    handler::{
        command::{CommandContext, CommandOrigin, CommandResult, RemovalBatch, RunState},
        deadline::Deadline,
    },
    limits::{
        CONTENDED_READ_BYTES_MAX, LOGGED_READ_BYTES_MAX, LOGGED_READ_BYTES_PER_WRITE,
        PREFETCHED_COMMANDS_MAX, REMOVAL_BATCH_ELEMENTS,
    },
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

/// An attempt whose changes may be committed.
struct SuccessfulAttempt {
    outcome: TransactionOutcome,
    /// The client's settings after the operations.
    client: Arc<ClientSettings>,
    counted: CountedReceivers,
}

/// An `Err` rolls the attempt back.
type AttemptResult = Result<SuccessfulAttempt, TransactionOutcome>;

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

    /// Describes the transaction to the service, which locks its keys and chooses its thread.
    #[inline]
    fn spec(&self, caller: &Arc<Caller>, database: DatabaseNumber) -> TransactionSpec {
        let mut steps = 0;
        let mut may_block = false;
        for operation in self.operations.iter() {
            for call in operation.calls() {
                steps += call.steps();
                may_block |= call.spec.may_block();
            }
        }

        TransactionSpec {
            caller: Arc::clone(caller),
            keys: self.operations.keys(database, |_| true),
            steps,
            may_block,
            retries: self.retries,
            is_divisible: self.is_divisible(),
            is_pipeline: self.operations.len() > 1,
            deadline: self.deadline,
        }
    }

    /// Makes one attempt. Each attempt starts from the client's original settings.
    #[inline]
    fn attempt(
        &self,
        node: &RespNode,
        original_client: &Arc<ClientSettings>,
        view: &mut TransactionView,
    ) -> AttemptResult {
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
        let outcome = self.run(&mut context, end)?;
        Ok(SuccessfulAttempt { outcome, client, counted: state.counted })
    }

    /// Runs the operations and prepares the view for its commit. An `Err` rolls the transaction
    /// back.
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
        self.run_operations(context, end, &mut results)?;

        // A flush, such as `FLUSHDB` in a script, must not share its transaction with other
        // operations.
        if context.state.has_flushed && self.operations.len() > 1 {
            return Err(NotApplied(Obstacle::Flush));
        }
        self.check_size_of_reads(context).map_err(NotApplied)?;

        // Write the cached hashes to the view, so that the commit includes them. If the commands
        // have only removed data, mark the transaction so that a full disk does not stop it.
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

    /// Runs the operations in order. A failed one does not affect the others, unless it has run out
    /// of a resource that they share.
    #[inline]
    fn run_operations(
        &self,
        context: &mut CommandContext<'_>,
        end: Instant,
        results: &mut SmallVec<[CommandResult; 1]>,
    ) -> Result<(), TransactionOutcome> {
        let mut wire_bytes = 0;
        for chunk in self.operations.chunks(PREFETCHED_COMMANDS_MAX) {
            prefetch_members(context, chunk.iter().flat_map(Operation::calls));

            for operation in chunk {
                let writes_before = context.state.writes;
                let result = operation.run(context, &mut wire_bytes);
                let flow = self.accept_result(context, result, writes_before, end, results)?;
                if flow.is_break() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Adds an operation's result to `results` unless the operation must be repeated. Returns
    /// `Break` if the transaction must commit without the remaining operations.
    #[inline(always)]
    fn accept_result(
        &self,
        context: &CommandContext<'_>,
        result: CommandResult,
        writes_before: usize,
        end: Instant,
        results: &mut SmallVec<[CommandResult; 1]>,
    ) -> Result<ControlFlow<()>, TransactionOutcome> {
        if context.state.needs_origin {
            return Err(NotApplied(Obstacle::NeedsOrigin));
        }
        if result.as_ref().is_err_and(|error| self.ends_early_after(error, end)) {
            return Ok(ControlFlow::Break(()));
        }

        let result = match result {
            Err(error) if error.is_resource_exhaustion() || context.view.is_interrupted() => {
                return Err(error.into());
            }
            result => result,
        };
        if !self.has_filled_receipt(context.state) {
            results.push(result);
            return Ok(ControlFlow::Continue(()));
        }

        // The receipt is full, so the pipeline ends here. The follower repeats every operation that
        // has no result, which determines what happens to this operation's result:
        //
        // - A write keeps its result, because the write must not run twice.
        // - A read with no write before it keeps its result, because nothing is logged.
        // - A read after a write loses its result, so that the large reply stays out of the log.
        let has_written = context.state.writes > writes_before;
        let follows_a_write = writes_before > 0;
        if has_written || !follows_a_write {
            results.push(result);
        }
        Ok(ControlFlow::Break(()))
    }

    /// Returns whether an operation has failed only because its pipeline's time is over.
    fn ends_early_after(&self, error: &CommandError, end: Instant) -> bool {
        self.may_end_early && error.is_timeout() && Instant::now() >= end
    }

    /// Returns whether a forwarded pipeline must end so that its replies fit into a receipt. This
    /// applies only after a conflict on the follower. The leader declines a first forwarded attempt
    /// with large reads instead (see `check_size_of_reads`).
    fn has_filled_receipt(&self, state: &RunState) -> bool {
        self.may_end_early
            && self.origin == CommandOrigin::FollowerAfterConflict
            && state.read_reply_bytes > CONTENDED_READ_BYTES_MAX
    }

    /// On the leader, declines a first forwarded attempt whose reads are too large to be logged. On
    /// a follower, records whether they are, as a hint for the client's next transaction.
    ///
    /// The origin `Follower` marks that first attempt. With `FollowerAfterConflict`, the
    /// transaction has already conflicted on the follower, so the leader accepts large reads.
    #[inline]
    fn check_size_of_reads(&self, context: &mut CommandContext<'_>) -> Result<(), Obstacle> {
        if context.state.writes == 0 {
            return Ok(());
        }

        let is_large = has_large_reads(context.state);
        if is_large && self.origin == CommandOrigin::Follower {
            return Err(Obstacle::NeedsOrigin);
        }
        if is_large != context.client.has_large_reads && context.node.service.is_follower() {
            context.settings_mut().has_large_reads = is_large;
        }
        Ok(())
    }

    /// Returns whether a full disk could accept some of the writes and reject others, which
    /// requires at least two operations that may write.
    fn is_divisible(&self) -> bool {
        let mut writes = self.operations.iter().filter(|operation| operation.may_write());
        let second_write = writes.nth(1);
        second_write.is_some()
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
        let transaction = plan.spec(caller, client.database);
        let is_pipeline = transaction.is_pipeline;
        let replies_early = mutant::is_enabled("read-before-sync")
            && !plan.operations.iter().all(Operation::may_write);

        let node = Arc::clone(self);
        let original_client = Arc::clone(client);
        let attempt = move |view: &mut TransactionView| plan.attempt(&node, &original_client, view);
        let result = if replies_early {
            Box::pin(self.transact_with_early_reply(session, transaction, attempt)).await
        } else {
            session.transact(&self.transactions, transaction, attempt).await
        };

        match result.unwrap_or_else(|error| Some(Err(error.into()))) {
            // Until `_counted` is dropped, the subscribers that `PUBLISH` counted as receivers
            // cannot finish unsubscribing. The transaction's messages are in the log by now.
            Some(Ok(SuccessfulAttempt { outcome, client: new_client, counted: _counted })) => {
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

    /// Returns the first successful attempt without waiting for its commit. This is the deliberate
    /// bug of the mutant `read-before-sync`.
    async fn transact_with_early_reply(
        &self,
        session: &Session<'_>,
        transaction: TransactionSpec,
        attempt: impl Fn(&mut TransactionView) -> AttemptResult + Send + 'static,
    ) -> Result<Option<AttemptResult>, ViewError> {
        let (sender, mut early) = tokio::sync::mpsc::unbounded_channel();
        let attempt =
            move |view: &mut TransactionView| attempt(view).map(|done| sender.send(done).is_ok());

        tokio::select! {
            biased;
            Some(done) = early.recv() => Ok(Some(Ok(done))),
            done = session.transact(&self.transactions, transaction, attempt) => {
                // The channel has a result if the last attempt succeeded.
                let Some(last_attempt) = done? else { return Ok(None) };
                Ok(last_attempt.map(|_| early.try_recv().ok()).transpose())
            }
        }
    }
}

/// Returns whether the replies to reads are too large to be logged in a receipt. Each write allows
/// `LOGGED_READ_BYTES_PER_WRITE` bytes of such replies, up to `LOGGED_READ_BYTES_MAX` in total.
fn has_large_reads(state: &RunState) -> bool {
    let bytes_max = (state.writes.max(1) * LOGGED_READ_BYTES_PER_WRITE).min(LOGGED_READ_BYTES_MAX);
    state.read_reply_bytes > bytes_max
}
