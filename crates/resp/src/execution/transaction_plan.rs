//! Describes a transaction, so that it can run on this node or be sent to the leader.

use std::{sync::Arc, time::Instant};

use kvstore_service::{Caller, TransactionSpec};
use kvstore_types::ForwardId;
use tokio_util::sync::CancellationToken;

use crate::{
    data::databases::DatabaseNumber,
    execution::operation::Operations,
    handler::{properties::CommandFlag, run_state::CommandOrigin},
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

    /// Describes the transaction to the service, which locks its keys and chooses its thread.
    #[inline]
    pub(super) fn spec(&self, caller: &Arc<Caller>, database: DatabaseNumber) -> TransactionSpec {
        let mut steps = 0;
        let mut may_block = false;
        let mut calls_functions = false;
        for operation in self.operations.iter() {
            for call in operation.calls() {
                steps += call.steps();
                may_block |= call.may_block();
                calls_functions |= call.spec.has(CommandFlag::CallsFunction);
            }
        }

        TransactionSpec {
            caller: Arc::clone(caller),
            keys: self.operations.keys(database, |_| true),
            steps,
            may_block,
            calls_functions,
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
}
