//! Runs operations as one transaction on this node, for a client or for a follower.

use std::{sync::Arc, time::Instant};

use kvstore_service::{Caller, Session, TransactionSpec, TransactionView, mutant};
use kvstore_types::ForwardId;
use tokio_util::sync::CancellationToken;

use crate::{
    commands::COMMAND_TABLE,
    error::{ABANDONED, CommandError},
    execution::{
        operation::{CommandResults, Operation, Operations, prefetch_members},
        response_codec::receipt,
    },
    handler::{
        command::{CommandCall, CommandContext, CommandOrigin, GroupState, RemovalBatch},
        deadline::Deadline,
    },
    limits::{
        GROUP_TIME_MAX, LOGGED_READ_BYTES_MAX, LOGGED_READ_BYTES_PER_WRITE,
        PREFETCHED_COMMANDS_MAX, REMOVAL_BATCH_ELEMENTS, TRANSACTION_TIME_MAX,
    },
    node::{client::ClientSettings, state::RespNode},
    protocol::reply::Reply,
};

/// The results of a transaction, or `None` if every attempt conflicted.
pub(crate) type TransactionResult = Result<Option<CommandResults>, CommandError>;

/// Everything that a node needs to run a transaction for a client.
#[derive(Clone)]
pub(crate) struct TransactionPlan {
    pub(crate) operations: Operations,
    /// Whether the only command removes part of a range. If it must be repeated, its reply is
    /// followed by a second result. That result is an array with the indexes for the next batch, if
    /// the command takes indexes.
    pub(crate) is_removal_batch: bool,
    /// Whether it may return the results of only the first operations, without running the others.
    pub(crate) may_end_early: bool,
    pub(crate) origin: CommandOrigin,
    pub(crate) retries: u32,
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
            forward_id: None,
            withdrawn: None,
        }
    }

    pub(super) fn is_withdrawn(&self) -> bool {
        self.withdrawn.as_ref().is_some_and(CancellationToken::is_cancelled)
    }

    /// Runs the operations in order. A failed one does not affect the others, unless it has run out
    /// of a resource that they share.
    fn run(
        &self,
        context: &mut CommandContext<'_>,
        end: Instant,
    ) -> Result<CommandResults, CommandError> {
        if self.is_withdrawn() {
            return Err(ABANDONED);
        }
        context.state.origin = self.origin;
        context.state.removal = self.is_removal_batch.then_some(RemovalBatch {
            elements_left: REMOVAL_BATCH_ELEMENTS,
            is_incomplete: false,
            indexes: None,
        });
        let (mut results, mut wire_bytes) = (Vec::with_capacity(self.operations.len()), 0);
        let ends_at_large_reads =
            self.may_end_early && self.origin == CommandOrigin::FollowerAfterConflict;
        'all: for operations in self.operations.chunks(PREFETCHED_COMMANDS_MAX) {
            prefetch_members(context, operations.iter().flat_map(Operation::calls));
            for operation in operations {
                let writes = context.state.writes;
                match operation.run(context, &mut wire_bytes) {
                    Err(error)
                        if self.may_end_early && error.is_timeout() && Instant::now() >= end =>
                    {
                        break 'all;
                    }
                    Err(error @ CommandError::NeedsOrigin) => return Err(error),
                    Err(error) if error.is_resource_exhaustion() || context.view.has_failed() => {
                        return Err(error);
                    }
                    result if ends_at_large_reads && has_large_reads(context.state) => {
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
            // An undo reverses the whole commit. As after any limit, the operations run separately.
            return Err(CommandError::Limit("a flush cannot share its commit with other commands"));
        }
        if context.state.writes > 0 {
            let is_large = has_large_reads(context.state);
            if is_large && self.origin == CommandOrigin::Follower {
                return Err(CommandError::NeedsOrigin);
            }
            if is_large != context.client.has_large_reads && context.node.service.is_follower() {
                context.settings_mut().has_large_reads = is_large;
            }
        }
        context.state.hashes.evict_all(context.view)?;
        if let Some(batch) = context.state.removal.take().filter(|batch| batch.is_incomplete) {
            let indexes = batch.indexes.into_iter().flatten().map(Reply::Integer);
            results.push(Ok(Reply::Array(indexes.collect())));
        }
        if !context.state.has_added {
            context.view.mark_as_removal();
        }
        context.view.attach_receipt(self.forward_id, || receipt(&results));
        Ok(CommandResults { results, meter: std::mem::take(&mut context.state.meter) })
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
        (caller, client): (&Arc<Caller>, &mut Arc<ClientSettings>),
        plan: TransactionPlan,
    ) -> TransactionResult {
        let transaction = TransactionSpec {
            caller: Arc::clone(caller),
            keys: plan.operations.keys(client.database, |_| true),
            steps: plan.operations.calls().map(CommandCall::steps).sum(),
            may_block: plan.operations.calls().any(|call| call.spec.may_block()),
            retries: plan.retries,
            is_divisible: plan.is_divisible(),
            is_pipeline: plan.operations.len() > 1,
        };
        let replies_early = mutant::is_enabled("read-before-sync")
            && !plan.operations.iter().all(Operation::may_write);
        let (node, original_client) = (Arc::clone(self), Arc::clone(client));
        let closure = move |view: &mut TransactionView| {
            let (mut client, mut state) = (Arc::clone(&original_client), GroupState::default());
            let at = Instant::now()
                + if plan.may_end_early { GROUP_TIME_MAX } else { TRANSACTION_TIME_MAX };
            let deadline = &Deadline::at(view.time_limit().map_or(at, |limit| limit.min(at)));
            let result = plan.run(
                &mut CommandContext {
                    node: &node,
                    table: &COMMAND_TABLE,
                    client: &mut client,
                    view,
                    state: &mut state,
                    deadline,
                },
                at,
            );
            result.map(|result| (result, client, state.counted))
        };
        if replies_early {
            let (sender, mut early) = tokio::sync::mpsc::unbounded_channel();
            let closure = move |view: &mut TransactionView| {
                closure(view).map(|done| drop(sender.send(done.0)))
            };
            let reply = async move {
                tokio::select! {
                    biased;
                    Some(results) = early.recv() => Ok(Some(results)),
                    done = session.transact(&self.transactions, transaction, closure) => {
                        done?.transpose().map(|_| early.try_recv().ok())
                    }
                }
            };
            return Box::pin(reply).await;
        }
        // Until `_counted` is dropped, the subscribers that `PUBLISH` counted as receivers cannot
        // finish unsubscribing. It can be dropped once the transaction has ended, because the
        // transaction's messages are in the log by then.
        let Some((result, new_client, _counted)) =
            session.transact(&self.transactions, transaction, closure).await?.transpose()?
        else {
            return Ok(None);
        };
        *client = new_client;
        Ok(Some(result))
    }
}

/// Returns whether a receipt with the replies so far would make the log grow with reads.
fn has_large_reads(state: &GroupState) -> bool {
    state.read_reply_bytes
        > (state.writes.max(1) * LOGGED_READ_BYTES_PER_WRITE).min(LOGGED_READ_BYTES_MAX)
}
