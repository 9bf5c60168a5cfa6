//! Runs a client's operations in order, with as few commits as possible. An operation is a command
//! or a `MULTI` block. The caller passes the operations to `schedule`, and then calls `next` until
//! it returns `None`.
//!
//! If any operation may write, all of them run as one transaction (`writes.rs`). Their results
//! become available only after its commit, so no reply reveals a write that is not durable.
//! Otherwise they run as a read, which takes no locks (`reads.rs`). If a transaction or a read
//! fails, its operations may be scheduled again in smaller groups.

use std::sync::Arc;

use kvstore_service::{Caller, Session, TransactionView};
use tokio_util::sync::CancellationToken;

use crate::{
    error::{ABANDONED, CommandError},
    execution::{
        disconnect::{DisconnectCheck, wait_for_disconnect},
        known_failures::KnownFailures,
        operation::{CommandResults, Operation, Operations},
        work_stack::{ExecutionMode, OperationGroup, WorkStack},
    },
    handler::{call::CommandCall, command::CommandResult},
    limits::RUN_KEYS_MAX,
    node::{client::ClientSettings, state::RespNode},
};

pub(crate) struct Executor<'a> {
    pub(super) node: &'a Arc<RespNode>,
    pub(super) session: &'a Session<'a>,
    pub(super) caller: &'a Arc<Caller>,
    /// The client's settings after the operations so far.
    pub(crate) client: Arc<ClientSettings>,
    /// Whether an operation was stopped because the client disconnected.
    pub(crate) is_abandoned: bool,
    /// Whether an operation may have been applied, even if its result has not been returned yet.
    pub(crate) may_have_written: bool,
    /// Canceling this prevents the writes that have not been submitted yet.
    pub(crate) withdrawn: Option<CancellationToken>,
    pub(super) pending: WorkStack,
    /// The values that the last read has loaded. They stay reserved while they are sent.
    pub(super) view: Option<TransactionView>,
}

/// The outcome of running one group of operations.
pub(super) enum GroupOutcome {
    /// The results of the first operations. Any other operations have been scheduled again.
    Results(CommandResults),
    /// No operation has a result yet, and all of them have been scheduled again.
    Rescheduled,
}

impl GroupOutcome {
    pub(super) fn one(result: CommandResult) -> Self {
        Self::Results(CommandResults::one(result))
    }

    #[inline]
    pub(super) fn from_results(results: CommandResults) -> Self {
        if results.results.is_empty() { Self::Rescheduled } else { Self::Results(results) }
    }
}

impl<'a> Executor<'a> {
    #[inline(always)]
    pub(crate) fn new(
        node: &'a Arc<RespNode>,
        session: &'a Session<'a>,
        caller: &'a Arc<Caller>,
        client: Arc<ClientSettings>,
    ) -> Self {
        Self {
            node,
            session,
            caller,
            client,
            is_abandoned: false,
            may_have_written: false,
            withdrawn: None,
            pending: WorkStack::default(),
            view: None,
        }
    }

    /// Makes these operations the next ones to execute. If there are several, each must be safe to
    /// repeat and to execute on the leader (`can_share_run`), and together they may have at most
    /// `RUN_KEYS_MAX` keys.
    pub(crate) fn schedule(&mut self, operations: Operations) {
        if operations.iter().any(|operation| self.needs_transaction(operation)) {
            self.pending.push(operations, ExecutionMode::Transaction);
        } else if !operations.is_empty() {
            self.pending.push(operations, ExecutionMode::Read(KnownFailures::default()));
        }
    }

    pub(super) fn needs_transaction(&self, operation: &Operation) -> bool {
        match operation {
            Operation::Command(call) => call.may_write(),
            Operation::Exec(calls, watched) => !self.can_run_block_as_read(calls, watched.len()),
        }
    }

    /// A `MULTI` block that only reads is atomic without locks if one snapshot can serve all its
    /// keys.
    fn can_run_block_as_read(&self, calls: &[CommandCall], watched_keys: usize) -> bool {
        if calls.iter().any(|call| call.may_write() || !call.spec.can_share_run()) {
            return false;
        }

        let keys: usize = calls.iter().map(|call| call.spec.keys_max(call.arguments.len())).sum();
        watched_keys + keys <= RUN_KEYS_MAX && self.session.has_common_snapshot()
    }

    /// Returns the results of the next operations, or `None` at the end. Large replies are returned
    /// a few at a time, so that the caller can send them before more are built.
    pub(crate) async fn next(
        &mut self,
        is_disconnected: DisconnectCheck<'_>,
    ) -> Option<CommandResults> {
        loop {
            if self.view.is_some() && !self.pending.next_is_continued_read() {
                self.view = None;
            }

            let OperationGroup { operations, mode } = self.pending.pop()?;
            if self.is_abandoned {
                return None;
            }

            let outcome = match mode {
                ExecutionMode::Transaction => {
                    let outcome = self.write(operations, is_disconnected).await;
                    if let GroupOutcome::Results(written) = &outcome {
                        self.may_have_written |= written.results.iter().any(may_be_applied);
                    }
                    outcome
                }
                ExecutionMode::Read(failures) | ExecutionMode::ContinuedRead(failures) => {
                    match self.read_slice(&operations, &failures, is_disconnected).await {
                        Ok(results) => GroupOutcome::from_results(results),
                        Err(error) => self.recover_from_failed_read(operations, failures, error),
                    }
                }
            };
            if let GroupOutcome::Results(results) = outcome {
                return Some(results);
            }
        }
    }

    pub(crate) fn only_reads_remain(&self) -> bool {
        !self.pending.has_transactions()
    }

    /// Runs potentially slow work, and stops it if the client disconnects.
    pub(super) async fn while_connected<T, E: Into<CommandError>>(
        &mut self,
        is_disconnected: DisconnectCheck<'_>,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, CommandError> {
        tokio::select! {
            biased;
            result = work => result.map_err(Into::into),
            () = wait_for_disconnect(is_disconnected) => {
                self.is_abandoned = true;
                Err(ABANDONED)
            }
        }
    }
}

/// Returns whether a write with this result may have changed anything.
pub(crate) fn may_be_applied(result: &CommandResult) -> bool {
    match result {
        Ok(_) => true,
        // Only an error that invites a retry on another node guarantees that nothing was applied.
        Err(error) => !error.may_succeed_elsewhere(),
    }
}
