//! Makes one attempt of a transaction. The service repeats the attempt after a conflict. An attempt
//! ends in one of three ways:
//!
//! - All operations have run, and the transaction commits.
//! - A pipeline *ends early*, because its time is over or its replies are too large for the log
//!   (see `receipt_limits.rs`). The finished operations commit, and the executor schedules the
//!   others again.
//! - The attempt is rolled back, for example because a shared resource is exhausted.

use std::{sync::Arc, time::Instant};

use kvstore_service::TransactionView;
use smallvec::SmallVec;

use crate::{
    commands::COMMAND_TABLE,
    error::{ABANDONED, CommandError},
    execution::{
        fallback::{
            Obstacle,
            TransactionOutcome::{self, Committed, NotApplied, PartlyRemoved},
        },
        operation::{CommandResults, Operation},
        prefetch::prefetch_members,
        transaction_plan::TransactionPlan,
    },
    handler::{
        command::{CommandContext, CommandResult},
        deadline::Deadline,
        run_state::{RemovalBatch, RunState},
    },
    limits::{PREFETCHED_COMMANDS_MAX, REMOVAL_BATCH_ELEMENTS},
    node::{channels::CountedReceivers, client::ClientSettings, state::RespNode},
};

/// An attempt whose changes may be committed.
pub(super) struct SuccessfulAttempt {
    pub(super) outcome: TransactionOutcome,
    /// The client's settings after the operations.
    pub(super) client: Arc<ClientSettings>,
    pub(super) counted: CountedReceivers,
    pub(super) has_flushed: bool,
}

/// The outcome of an attempt whose changes are undone.
type Rollback = TransactionOutcome;

pub(super) type AttemptResult = Result<SuccessfulAttempt, Rollback>;

impl TransactionPlan {
    /// Makes one attempt. Each attempt starts from the client's original settings.
    #[inline]
    pub(super) fn attempt(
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
        Ok(SuccessfulAttempt {
            outcome,
            client,
            counted: state.counted,
            has_flushed: state.has_flushed,
        })
    }

    /// Runs the operations and prepares the view for its commit.
    fn run(
        &self,
        context: &mut CommandContext<'_>,
        end: Instant,
    ) -> Result<TransactionOutcome, Rollback> {
        if self.is_withdrawn() {
            return Err(ABANDONED.into());
        }

        context.state.origin = self.origin;
        if self.is_removal_batch {
            let elements_left = REMOVAL_BATCH_ELEMENTS;
            context.state.removal =
                Some(RemovalBatch { elements_left, is_incomplete: false, indexes: None });
        }

        let results = self.run_operations(context, end)?;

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
        for audit in std::mem::take(&mut context.state.library_audits) {
            context.view.audit_on_commit(audit);
        }
        if let Some(tracking) = &context.client.tracking
            && tracking.options.skips_own_writes
        {
            context.view.report_revision_to(&tracking.options.own_commits);
        }

        let results = CommandResults { results, meter: std::mem::take(&mut context.state.meter) };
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
    ) -> Result<SmallVec<[CommandResult; 1]>, Rollback> {
        let mut results = SmallVec::with_capacity(self.operations.len());
        let mut wire_bytes = 0;

        for (index, operation) in self.operations.iter().enumerate() {
            if index.is_multiple_of(PREFETCHED_COMMANDS_MAX) {
                let upcoming = self.operations.iter().skip(index).take(PREFETCHED_COMMANDS_MAX);
                prefetch_members(context, upcoming.flat_map(Operation::calls));
            }

            let writes_before = context.state.writes;
            let result = operation.run(context, &mut wire_bytes);
            if context.state.needs_origin {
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
                    writes_before > 0 && context.state.writes == writes_before;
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
