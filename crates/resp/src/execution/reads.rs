//! Runs operations that do not write. They share one view, and run in slices whose replies fill
//! about one socket buffer. Listings and reads of large values run on a separate thread, so that
//! they do not delay the other connections of an async worker.

use std::{pin::pin, sync::Arc, time::Instant};

use kvstore_service::{ReadPool, ReadRequirement, TransactionView};
use kvstore_types::Consistency;
use tokio_util::sync::CancellationToken;

use crate::{
    commands::{COMMAND_TABLE, KeyCounts},
    error::CommandError,
    execution::{
        executor::{DisconnectCheck, ExecutionMode, Executor, KnownFailures},
        operation::{CommandResults, Operation, Operations, prefetch_members},
    },
    handler::{
        command::{CommandCall, CommandContext, CommandResult, GroupState},
        deadline::Deadline,
        memory_meter::MemoryMeter,
        properties::{CommandFlag, CommandKind},
    },
    limits::{
        ARGUMENT_BYTES, INLINE_SLICE_TIME, LISTING_TIME_MAX, PREFETCHED_COMMANDS_MAX,
        READ_SLICE_TIME, SEND_BYTES, TRANSACTION_TIME_MAX,
    },
    node::{client::ClientSettings, state::RespNode},
};

impl Executor<'_> {
    /// Runs the first operations and schedules the others. Returns `None` if none has a result yet.
    pub(super) async fn read(
        &mut self,
        operations: Operations,
        failures: KnownFailures,
        view: Option<Box<TransactionView>>,
        is_disconnected: DisconnectCheck<'_>,
    ) -> Option<CommandResults> {
        let count = operations.len();
        match (self.read_slice(&operations, &failures, view, is_disconnected).await, &*operations) {
            (Ok(results), _) => return (!results.results.is_empty()).then_some(results),
            (Err(error), [Operation::Exec(..)]) if error.is_too_large_to_read() => {
                self.pending.push((operations, ExecutionMode::Transaction));
            }
            (Err(error), _) if count == 1 || self.is_abandoned => {
                return Some(CommandResults::one(Err(error)));
            }
            (Err(error), _) if error.may_succeed_individually() || failures.of_reads.is_some() => {
                let single = |at| {
                    (operations.slice(at..at + 1), ExecutionMode::Read(failures.clone(), None))
                };
                self.pending.extend((0..count).rev().map(single));
            }
            // After `READONLY`, only `EXEC` needs the leader.
            (Err(error), all)
                if self.client.consistency == Consistency::Stale && failures.runs_exec(all) =>
            {
                let failures = KnownFailures { of_execs: Some(error), ..failures };
                self.pending.push((operations, ExecutionMode::Read(failures, None)));
            }
            // Commands such as `SELECT` must still run.
            (Err(error), _) => {
                let failures = KnownFailures { of_reads: Some(error), ..failures };
                self.pending.push((operations, ExecutionMode::Read(failures, None)));
            }
        }
        None
    }

    async fn read_slice(
        &mut self,
        operations: &Operations,
        failures: &KnownFailures,
        view: Option<Box<TransactionView>>,
        is_disconnected: DisconnectCheck<'_>,
    ) -> Result<CommandResults, CommandError> {
        let running = || {
            operations
                .iter()
                .filter(|operation| failures.of(operation).is_none())
                .flat_map(Operation::calls)
        };
        let mut arguments_meter = MemoryMeter::default();
        arguments_meter.add(
            &self.node.reply_budget,
            running().map(|call| call.arguments.len() * ARGUMENT_BYTES).sum(),
        )?;
        let is_shared = operations.len() > 1 || view.is_some();
        let view = match view {
            Some(view) => view,
            None => self.load(operations, failures).await?,
        };
        let pool = pool_for(running(), &view);
        let slice = ReadSlice {
            node: Arc::clone(self.node),
            client: Arc::clone(&self.client),
            operations: operations.clone(),
            failures: failures.clone(),
            abandoned: pool.map(|_| CancellationToken::new()),
        };
        let _stop_on_drop = slice.abandoned.clone().map(CancellationToken::drop_guard);
        let read = pin!(self.session.read_view(view, pool, move |view| slice.run(view)));
        let ((mut results, client), view) = match pool {
            Some(_) => Box::pin(self.while_connected(is_disconnected, read)).await?,
            None => read.await?,
        };
        self.client = client;
        let is_exhausted =
            |result: &mut CommandResult| is_shared && result.as_ref().is_err_and(may_succeed_alone);
        if results.results.pop_if(is_exhausted).is_some() {
            // Repeat the operation once the values of its neighbors have been released.
            let at = results.results.len();
            for range in [at + 1..operations.len(), at..at + 1] {
                if !range.is_empty() {
                    self.pending.push((
                        operations.slice(range),
                        ExecutionMode::Read(failures.clone(), None),
                    ));
                }
            }
            self.finished_view = view.filter(|_| at > 0);
        } else if results.results.len() < operations.len() {
            let rest = operations.slice(results.results.len()..operations.len());
            self.pending.push((rest, ExecutionMode::Read(failures.clone(), view)));
        } else {
            self.finished_view = view;
        }
        Ok(results)
    }

    /// Reads the keys of the operations into a view.
    async fn load(
        &self,
        operations: &Operations,
        failures: &KnownFailures,
    ) -> Result<Box<TransactionView>, CommandError> {
        let Self { node, session, caller, client, .. } = self;
        let single = if let [Operation::Command(call)] = &**operations { Some(call) } else { None };
        if single.is_some_and(|call| {
            call.spec.has(CommandFlag::Status)
                && KeyCounts::from_arguments(&call.arguments) == KeyCounts::Estimated
        }) {
            Box::pin(node.keyspace.refresh(&node.service, caller)).await;
        }
        let consistency = if failures.runs_exec(operations) {
            Consistency::Linearizable
        } else {
            client.consistency
        };
        let keys =
            || operations.keys(client.database, |operation| failures.of(operation).is_none());
        Ok(match session.snapshot(caller, keys(), consistency).await {
            Err(error) if single.is_some() && error.is_too_large_to_read() => {
                Box::pin(session.view_key_by_key(caller, keys(), consistency)).await?
            }
            view => view?,
        })
    }
}

fn may_succeed_alone(error: &CommandError) -> bool {
    error.is_resource_exhaustion() && !error.is_timeout()
}

fn uses_paged_head(context: &CommandContext<'_>, call: &CommandCall) -> bool {
    context.view.has_paged_heads()
        && call.keys(context.client.database).any(|(key, _)| context.view.is_paged_head(&key))
}

/// Returns the thread pool that the commands need, or `None` if they can start on an async worker.
fn pool_for<'a>(
    calls: impl Iterator<Item = &'a CommandCall>,
    view: &TransactionView,
) -> Option<ReadPool> {
    let mut steps = 0;
    for call @ CommandCall { spec, arguments } in calls {
        if spec
            .options
            .is_slow
            .map_or(spec.kind == CommandKind::Listing, |is_slow| is_slow(arguments))
        {
            return Some(ReadPool::Listing);
        }
        if spec.read_requirement == ReadRequirement::Value && !spec.has(CommandFlag::Opaque) {
            steps += call.steps();
        }
    }
    let pool = if view.has_paged_heads() { ReadPool::Parts } else { ReadPool::Heavy };
    (steps > 0 && view.is_heavy(steps)).then_some(pool)
}

struct ReadSlice {
    node: Arc<RespNode>,
    client: Arc<ClientSettings>,
    operations: Operations,
    failures: KnownFailures,
    abandoned: Option<CancellationToken>,
}

impl ReadSlice {
    /// Runs at least one operation, and more until the replies fill a socket buffer or the time
    /// slice is over.
    fn run(&self, view: &mut TransactionView) -> (CommandResults, Arc<ClientSettings>) {
        let started = Instant::now();
        let [deadline, exec_deadline] = &[LISTING_TIME_MAX, TRANSACTION_TIME_MAX]
            .map(|time| Deadline { at: started + time, abandoned: self.abandoned.clone() });
        let slice_time = if view.is_on_thread() {
            Some(READ_SLICE_TIME)
        } else {
            view.has_paged_heads().then_some(INLINE_SLICE_TIME)
        };
        let (mut client, mut state) = (Arc::clone(&self.client), GroupState::default());
        let context = &mut CommandContext {
            node: &self.node,
            table: &COMMAND_TABLE,
            client: &mut client,
            view,
            state: &mut state,
            deadline,
        };
        let (mut results, mut slice_end) = (Vec::new(), None);
        for (index, operation) in self.operations.iter().enumerate() {
            // The time slice starts after the first command, which may have parsed a hash that the
            // others reuse.
            let is_over =
                |time| Instant::now() > *slice_end.get_or_insert_with(|| Instant::now() + time);
            let before = context.state.meter.bytes();
            if index > 0
                && (before >= SEND_BYTES
                    || context.view.has_failed()
                    || slice_time.is_some_and(is_over))
            {
                break;
            }
            if index.is_multiple_of(PREFETCHED_COMMANDS_MAX) {
                prefetch_members(
                    context,
                    self.operations.iter().skip(index).flat_map(Operation::calls),
                );
            }
            context.deadline = if operation.is_exec() { exec_deadline } else { deadline };
            let result = match (self.failures.of(operation), operation) {
                (Some(error), _) => Err(error.clone()),
                // These replies mostly refer to values that the view has already reserved, and the
                // handlers charge for anything that they copy.
                (None, Operation::Command(call @ CommandCall { spec, arguments }))
                    if matches!(spec.kind, CommandKind::Get | CommandKind::Read)
                        && !uses_paged_head(context, call) =>
                {
                    (spec.handler)(context, arguments)
                }
                (None, _) => operation.run(context, &mut 0),
            };
            if result.is_err() {
                context.state.meter.release_to(before);
            }
            let is_last = result.as_ref().is_err_and(may_succeed_alone);
            results.push(result);
            if is_last {
                break;
            }
        }
        (CommandResults { results, meter: state.meter }, client)
    }
}
