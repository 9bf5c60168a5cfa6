//! Runs a client's operations in order, with as few commits as possible. An operation is a command
//! or a `MULTI` block.
//!
//! If any operation may write, all of them run as one transaction. Their results become available
//! only after its commit, so no reply reveals a write that is not durable. Otherwise they run as a
//! read, which takes no locks.
//!
//! The operations are independent. If their transaction fails, it is therefore split, or its writes
//! get the error and its reads run on committed data.
//!
//! The caller passes the operations to `schedule`, and then calls `next` until it returns `None`.
//! Each step pops a group of operations from the `pending` stack. The step returns results, pushes
//! the unfinished operations back, or does both.

use std::sync::Arc;

use kvstore_service::{Caller, Session, TransactionView};
use smallvec::SmallVec;
use tokio_util::sync::CancellationToken;

use crate::{
    error::{ABANDONED, CommandError},
    execution::operation::{CommandResults, Operation, Operations},
    handler::{
        command::{CommandCall, CommandResult},
        properties::CommandKind,
    },
    limits::{DISCONNECT_CHECK_INTERVAL, DISCONNECT_GRACE, RUN_KEYS_MAX},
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
    /// The remaining work, which runs from the last element to the first.
    pub(super) pending: SmallVec<[(Operations, ExecutionMode); 1]>,
    /// The view of the last read, which keeps its values reserved while they are sent.
    pub(super) view: Option<TransactionView>,
}

pub(super) enum ExecutionMode {
    Transaction,
    Read(KnownFailures),
    /// A read that may use the view of the preceding one.
    ContinuedRead(KnownFailures),
}

/// The errors that operations get instead of running. After a failure of the store, the operations
/// run again with these errors set, so that the unaffected ones still get their results.
#[derive(Clone, Default)]
pub(super) struct KnownFailures {
    /// The error for each operation that may write.
    pub(super) of_writes: Option<Box<CommandError>>,
    /// The error for each `MULTI` block that only reads. Such a block needs a linearizable read,
    /// which can fail while the client's stale reads succeed.
    pub(super) of_execs: Option<Box<CommandError>>,
    /// The error for every other operation that reads from the store.
    pub(super) of_reads: Option<Box<CommandError>>,
}

/// Returns whether the client has stopped sending.
pub(crate) type DisconnectCheck<'a> = &'a (dyn Fn() -> bool + Sync);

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
            pending: SmallVec::new(),
            view: None,
        }
    }

    /// Returns the results of the next operations, or `None` at the end. Large replies are returned
    /// a few at a time, so that the caller can send them before more are built.
    pub(crate) async fn next(
        &mut self,
        is_disconnected: DisconnectCheck<'_>,
    ) -> Option<CommandResults> {
        use ExecutionMode::{ContinuedRead, Read, Transaction};
        loop {
            self.release_view_unless_continued();

            let (operations, mode) = self.pending.pop()?;
            if self.is_abandoned {
                return None;
            }

            let results = match mode {
                Transaction => {
                    let written = self.write(operations, is_disconnected).await;
                    self.note_writes(written.as_ref());
                    written
                }
                Read(failures) | ContinuedRead(failures) => {
                    self.read(operations, failures, is_disconnected).await
                }
            };
            // `None` means that the operations have been scheduled again in another way.
            if results.is_some() {
                return results;
            }
        }
    }

    /// Releases the values of the last read, unless the next read shares its view.
    #[inline]
    fn release_view_unless_continued(&mut self) {
        let continues_read =
            matches!(self.pending.last(), Some((_, ExecutionMode::ContinuedRead(_))));
        if self.view.is_some() && !continues_read {
            self.view = None;
        }
    }

    #[inline]
    fn note_writes(&mut self, written: Option<&CommandResults>) {
        if written.is_some_and(|done| done.results.iter().any(may_be_applied)) {
            self.may_have_written = true;
        }
    }

    pub(crate) fn only_reads_remain(&self) -> bool {
        self.pending.iter().all(|(_, mode)| !matches!(mode, ExecutionMode::Transaction))
    }

    /// Makes these operations the next ones to execute. Several operations form a *run*, which is
    /// executed as one transaction or one read. Each of them must be safe to repeat and to execute
    /// on the leader (`can_share_run`), and together they may have at most `RUN_KEYS_MAX` keys.
    pub(crate) fn schedule(&mut self, operations: Operations) {
        if operations.iter().any(|operation| self.needs_transaction(operation)) {
            self.pending.push((operations, ExecutionMode::Transaction));
        } else if !operations.is_empty() {
            self.pending.push((operations, ExecutionMode::Read(KnownFailures::default())));
        }
    }

    pub(super) fn needs_transaction(&self, operation: &Operation) -> bool {
        let Operation::Exec(calls, watched) = operation else { return operation.may_write() };
        if calls.iter().any(|call| call.spec.may_write() || !call.spec.can_share_run()) {
            return true;
        }

        // A block that only reads is atomic without locks if one snapshot can serve all its keys.
        let keys: usize = calls.iter().map(|call| call.spec.keys_max(call.arguments.len())).sum();
        let fits_one_snapshot =
            watched.len() + keys <= RUN_KEYS_MAX && self.session.has_common_snapshot();
        !fits_one_snapshot
    }

    /// Runs potentially slow work, and stops it if the client disconnects.
    pub(super) async fn while_connected<T, E: Into<CommandError>>(
        &mut self,
        is_disconnected: DisconnectCheck<'_>,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, CommandError> {
        let disconnected = async {
            while !is_disconnected() {
                tokio::time::sleep(DISCONNECT_CHECK_INTERVAL).await;
            }
            tokio::time::sleep(DISCONNECT_GRACE).await;
        };

        tokio::select! {
            biased;
            result = work => return result.map_err(Into::into),
            () = disconnected => self.is_abandoned = true,
        }
        Err(ABANDONED)
    }
}

/// Returns whether a write with this result may have changed anything. An error that may succeed on
/// another node guarantees that nothing was applied, so only such an error rules out a change.
pub(crate) fn may_be_applied(result: &CommandResult) -> bool {
    !result.as_ref().is_err_and(CommandError::may_succeed_elsewhere)
}

impl KnownFailures {
    /// Returns whether any of the operations is a `MULTI` block that gets no error.
    pub(super) fn runs_exec(&self, operations: &[Operation]) -> bool {
        operations.iter().any(|operation| operation.is_exec() && self.of(operation).is_none())
    }

    /// Returns the commands of the operations that get no error.
    pub(super) fn remaining_calls<'a>(
        &'a self,
        operations: &'a [Operation],
    ) -> impl Iterator<Item = &'a CommandCall> {
        operations
            .iter()
            .filter(|operation| self.of(operation).is_none())
            .flat_map(Operation::calls)
    }

    /// Returns the error that an operation gets instead of running.
    pub(super) fn of(&self, operation: &Operation) -> Option<&CommandError> {
        // A plain command does not use the store, so no failure of the store affects it.
        if matches!(operation, Operation::Command(call) if call.spec.kind == CommandKind::Plain) {
            return None;
        }

        if operation.may_write() {
            self.of_writes.as_deref()
        } else if operation.is_exec() {
            self.of_execs.as_deref().or(self.of_reads.as_deref())
        } else {
            self.of_reads.as_deref()
        }
    }
}
