//! Runs operations that do not write. They share one view, and run in slices whose replies fill
//! about one socket buffer. Listings and reads of large values run on a separate thread, so that
//! they do not delay the other connections of an async worker.
//!
//! A *view* holds the values that were loaded for the operations' keys. A *slice* consists of the
//! leading operations that run in one step:
//!
//! 1. `load` creates the view, unless the slice continues with the view of the preceding slice.
//! 2. The slice runs on the async worker (*inline*). If the slice is known to be slow or cannot
//!    finish there, `finish_read` runs it from its start on a thread.
//! 3. The operations that did not run are scheduled as the next slice.
//!
//! A *paged head* is the entry under the key of a collection whose elements are in separate pages.
//!
//! `KnownFailures` holds the errors of earlier attempts. An affected operation gets such an error
//! as its result instead of running, so that the other operations can still succeed.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_service::{InlineRead, ReadObstacle, ReadPool, ReadRequirement, TransactionView};
use kvstore_types::Consistency;
use smallvec::SmallVec;
use tokio_util::sync::CancellationToken;

use crate::{
    commands::{COMMAND_TABLE, KeyCounts},
    error::{ABANDONED, CommandError},
    execution::{
        executor::{DisconnectCheck, ExecutionMode, Executor, KnownFailures},
        operation::{CommandResults, Operation, Operations, prefetch_members},
    },
    handler::{
        command::{CommandCall, CommandContext, CommandResult, RunState},
        deadline::Deadline,
        memory_meter::MemoryMeter,
        properties::{CommandFlag, CommandKind},
    },
    limits::{
        ARGUMENT_BYTES, INLINE_SLICE_TIME, LISTING_TIME_MAX, PREFETCHED_COMMANDS_MAX,
        READ_SLICE_TIME, RUN_KEYS_MAX, SEND_BYTES,
    },
    node::{client::ClientSettings, state::RespNode},
};

impl Executor<'_> {
    /// Runs the first operations and schedules the others. Returns `None` if none has a result yet.
    pub(super) async fn read(
        &mut self,
        operations: Operations,
        failures: KnownFailures,
        is_disconnected: DisconnectCheck<'_>,
    ) -> Option<CommandResults> {
        match self.read_slice(&operations, &failures, is_disconnected).await {
            Ok(results) => (!results.results.is_empty()).then_some(results),
            Err(error) => self.recover_from_failed_read(operations, failures, error),
        }
    }

    /// Handles the failure of a whole slice. Returns the error as the result if nothing else can be
    /// tried. Otherwise, schedules the operations again and returns `None`. They then run as a
    /// transaction, one at a time, or together with the error as a known failure.
    fn recover_from_failed_read(
        &mut self,
        operations: Operations,
        failures: KnownFailures,
        error: CommandError,
    ) -> Option<CommandResults> {
        let count = operations.len();
        // If the values are too large for one snapshot, only a transaction keeps a block atomic.
        if matches!(*operations, [Operation::Exec(..)]) && error.is_too_large_to_read() {
            self.pending.push((operations, ExecutionMode::Transaction));
            return None;
        }
        if count == 1 || self.is_abandoned {
            return Some(CommandResults::one(Err(error)));
        }

        let has_failed_before = failures.of_reads.is_some();
        if error.may_succeed_individually() || has_failed_before {
            // The operation that is scheduled last runs first.
            for index in (0..count).rev() {
                self.schedule_read(operations.slice(index..index + 1), failures.clone());
            }
            return None;
        }

        // Repeat the read without the affected operations, because commands such as `SELECT` must
        // still run. A client that has sent `READONLY` makes stale reads, so only its `EXEC` needs
        // the leader, and its other reads can still succeed.
        let affects_only_execs =
            self.client.consistency == Consistency::Stale && failures.runs_exec(&operations);
        let failures = if affects_only_execs {
            KnownFailures { of_execs: Some(error.into()), ..failures }
        } else {
            KnownFailures { of_reads: Some(error.into()), ..failures }
        };
        self.schedule_read(operations, failures);
        None
    }

    async fn read_slice(
        &mut self,
        operations: &Operations,
        failures: &KnownFailures,
        is_disconnected: DisconnectCheck<'_>,
    ) -> Result<CommandResults, CommandError> {
        let arguments: usize =
            failures.remaining_calls(operations).map(|call| call.arguments.len()).sum();
        let mut arguments_meter = MemoryMeter::default();
        arguments_meter.add(&self.node.reply_budget, arguments * ARGUMENT_BYTES)?;

        // A view that already exists was loaded for an earlier slice, and so for other operations.
        let is_shared = operations.len() > 1 || self.view.is_some();
        if self.view.is_none() {
            self.load(operations, failures).await?;
        }

        let Self { node, client, view: Some(view), .. } = self else { return Err(ABANDONED) };
        let pool = pool_for(failures.remaining_calls(operations), view);
        // A client that has stopped sending may only have half-closed its connection and still
        // expect replies. Only a read that is known to be slow is therefore stopped for such a
        // client.
        let is_disconnected: DisconnectCheck<'_> =
            if pool.is_some() { is_disconnected } else { &|| false };
        let attempt = match pool {
            Some(pool) => InlineRead::Unfinished(ReadObstacle::NeedsThread(pool)),
            None => {
                let slice = ReadSlice { node, client, operations, failures };
                self.session.read_inline(view, |view| slice.run(view, None)).await?
            }
        };

        let (mut results, client) = match attempt {
            InlineRead::Finished(done) => done,
            InlineRead::Unfinished(obstacle) => {
                Box::pin(self.finish_read(operations, failures, obstacle, is_disconnected)).await?
            }
        };
        self.client = client;

        self.schedule_unfinished_reads(operations, failures, &mut results, is_shared);
        Ok(results)
    }

    /// Schedules the operations that have no result yet. `is_shared` means that the view also holds
    /// the values of other operations than the last one that ran. If that last operation ran out of
    /// resources in a shared view, its error is withdrawn and the operation is repeated alone.
    #[inline]
    fn schedule_unfinished_reads(
        &mut self,
        operations: &Operations,
        failures: &KnownFailures,
        CommandResults { results, .. }: &mut CommandResults,
        is_shared: bool,
    ) {
        let done = results.len();
        let not_started = done..operations.len();

        let last_needs_retry =
            is_shared && matches!(results.last(), Some(Err(error)) if may_succeed_alone(error));
        if last_needs_retry {
            // Repeat the operation once the values of its neighbors have been released. It is
            // scheduled last, so that it runs first.
            results.pop();
            let failed = done - 1..done;
            if !not_started.is_empty() {
                self.schedule_read(operations.slice(not_started), failures.clone());
            }
            self.schedule_read(operations.slice(failed), failures.clone());
        } else if !not_started.is_empty() {
            let mode = ExecutionMode::ContinuedRead(failures.clone());
            self.pending.push((operations.slice(not_started), mode));
        }
    }

    /// Runs a slice on a thread, which needs its own copy of the inputs.
    async fn finish_read(
        &mut self,
        operations: &Operations,
        failures: &KnownFailures,
        obstacle: ReadObstacle,
        is_disconnected: DisconnectCheck<'_>,
    ) -> Result<(CommandResults, Arc<ClientSettings>), CommandError> {
        let view = Box::new(self.view.take().ok_or(ABANDONED)?);
        let node = Arc::clone(self.node);
        let client = Arc::clone(&self.client);
        let operations = operations.clone();
        let failures = failures.clone();

        let abandoned = CancellationToken::new();
        let _stop_on_drop = abandoned.clone().drop_guard();
        let read = self.session.finish_read(view, obstacle, move |view| {
            let slice = ReadSlice {
                node: &node,
                client: &client,
                operations: &operations,
                failures: &failures,
            };
            slice.run(view, Some(&abandoned))
        });

        let (done, view) = self.while_connected(is_disconnected, read).await?;
        self.view = view.map(|view| *view);
        Ok(done)
    }

    /// Reads the keys of the operations into a new view.
    async fn load(
        &mut self,
        operations: &Operations,
        failures: &KnownFailures,
    ) -> Result<(), CommandError> {
        let Self { node, session, caller, client, view, .. } = self;
        let single = operations.single_call();
        if single.is_some_and(needs_key_estimate) {
            Box::pin(node.keyspace.refresh(&node.service, caller)).await;
        }

        let runs_exec = failures.runs_exec(operations);
        let consistency = if runs_exec { Consistency::Linearizable } else { client.consistency };
        let keys = operations.keys(client.database, |operation| failures.of(operation).is_none());

        let view = view.insert(session.view(caller, keys.len().min(RUN_KEYS_MAX)));
        // The keys of a single command may be read separately if one snapshot cannot hold them.
        let may_split = single.is_some();
        Ok(session.load_view(view, keys, consistency, may_split).await?)
    }

    pub(super) fn schedule_read(&mut self, operations: Operations, failures: KnownFailures) {
        self.pending.push((operations, ExecutionMode::Read(failures)));
    }
}

fn needs_key_estimate(call: &CommandCall) -> bool {
    call.spec.has(CommandFlag::Status)
        && KeyCounts::from_arguments(&call.arguments) == KeyCounts::Estimated
}

fn may_succeed_alone(error: &CommandError) -> bool {
    error.is_resource_exhaustion() && !error.is_timeout()
}

/// Returns whether a call uses a collection that is stored in pages.
fn uses_paged_head(context: &CommandContext<'_>, call: &CommandCall) -> bool {
    let view = &*context.view;
    if !view.has_paged_heads() {
        return false;
    }

    // If the view has only one key, that key is the paged one, so no lookup is needed.
    view.has_one_key()
        || call.keys(context.client.database).any(|(key, _)| view.is_paged_head(&key))
}

/// Returns the thread pool that the commands need, or `None` if they can start on an async worker.
fn pool_for<'a>(
    calls: impl Iterator<Item = &'a CommandCall>,
    view: &TransactionView,
) -> Option<ReadPool> {
    // A step is the unit in which a command estimates its work. Only the commands that need the
    // whole value count, and `is_heavy` weighs their steps against the size of the loaded values.
    let mut steps = 0;
    for call @ CommandCall { spec, arguments } in calls {
        let is_listing = spec.kind == CommandKind::Listing;
        let is_slow = spec.options.is_slow.map_or(is_listing, |is_slow| is_slow(arguments));
        if is_slow {
            return Some(ReadPool::Listing);
        }
        if spec.read_requirement == ReadRequirement::Value {
            steps += call.steps();
        }
    }

    let pool = if view.has_paged_heads() { ReadPool::Parts } else { ReadPool::Heavy };
    (steps > 0 && view.is_heavy(steps)).then_some(pool)
}

/// One slice with everything that it needs to run, either inline or on a thread.
struct ReadSlice<'a> {
    node: &'a RespNode,
    client: &'a Arc<ClientSettings>,
    operations: &'a [Operation],
    failures: &'a KnownFailures,
}

impl ReadSlice<'_> {
    /// Runs at least one operation, and more until the replies fill a socket buffer or the time
    /// slice is over. Also returns the client's settings, which a command such as `SELECT` changes.
    /// `abandoned` lets the connection stop a slice that runs on a thread.
    fn run(
        &self,
        view: &mut TransactionView,
        abandoned: Option<&CancellationToken>,
    ) -> (CommandResults, Arc<ClientSettings>) {
        let started = view.started();
        let deadline = &Deadline::at(started + LISTING_TIME_MAX).or_when(abandoned).on(view);
        let exec_end = started + view.time_limits().transaction;
        let exec_deadline = &Deadline::at(exec_end).or_when(abandoned).on(view);
        let mut time_slice = TimeSlice::for_view(view);

        let mut client = Arc::clone(self.client);
        let mut state = RunState::default();
        let context = &mut CommandContext {
            node: self.node,
            table: &COMMAND_TABLE,
            client: &mut client,
            view,
            state: &mut state,
            deadline,
        };

        let mut results = SmallVec::new();
        for (index, operation) in self.operations.iter().enumerate() {
            // The first operation always runs, so that every slice makes progress.
            if index > 0 && must_end_slice(context, &mut time_slice) {
                break;
            }

            if index.is_multiple_of(PREFETCHED_COMMANDS_MAX) {
                let upcoming = self.operations.iter().skip(index).flat_map(Operation::calls);
                prefetch_members(context, upcoming);
            }
            context.deadline = if operation.is_exec() { exec_deadline } else { deadline };
            let result = self.run_operation(context, operation);

            // The caller may repeat this operation, so no later one may run before it.
            let may_be_repeated = result.as_ref().is_err_and(may_succeed_alone);
            results.push(result);
            if may_be_repeated {
                break;
            }
        }

        (CommandResults { results, meter: state.meter }, client)
    }

    /// Returns the result of one operation, and releases its memory if it fails.
    #[inline]
    fn run_operation(
        &self,
        context: &mut CommandContext<'_>,
        operation: &Operation,
    ) -> CommandResult {
        if let Some(error) = self.failures.of(operation) {
            return Err(error.clone());
        }

        let memory_before = context.state.meter.bytes();
        let result = match operation {
            // These replies are not charged. They mostly refer to values that the view has already
            // reserved, and the handlers charge for anything that they copy.
            Operation::Command(call @ CommandCall { spec, arguments })
                if matches!(spec.kind, CommandKind::Get | CommandKind::Read)
                    && !uses_paged_head(context, call) =>
            {
                (spec.handler)(context, arguments)
            }
            _ => {
                let mut wire_bytes = 0;
                operation.run(context, &mut wire_bytes)
            }
        };

        if result.is_err() {
            context.state.meter.release_to(memory_before);
        }
        result
    }
}

#[inline]
fn must_end_slice(context: &CommandContext<'_>, time_slice: &mut TimeSlice) -> bool {
    let is_full = context.state.meter.bytes() >= SEND_BYTES;
    is_full || context.view.is_interrupted() || time_slice.is_over()
}

/// The time for which reads may occupy a thread. It starts at the first check, which follows the
/// first command, because that command may have parsed a hash that the others reuse.
struct TimeSlice {
    /// `None` if the time is not limited.
    length: Option<Duration>,
    end: Option<Instant>,
}

impl TimeSlice {
    fn for_view(view: &TransactionView) -> Self {
        let length = if view.is_on_thread() {
            Some(READ_SLICE_TIME)
        } else {
            view.has_paged_heads().then_some(INLINE_SLICE_TIME)
        };
        Self { length, end: None }
    }

    fn is_over(&mut self) -> bool {
        let Some(length) = self.length else { return false };
        Instant::now() > *self.end.get_or_insert_with(|| Instant::now() + length)
    }
}
