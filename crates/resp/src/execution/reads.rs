//! Runs operations that do not write. They share one view, and run in slices whose replies fill
//! about one socket buffer. Listings and reads of large values run on a separate thread, so that
//! they do not delay the other connections of an async worker.

use std::{sync::Arc, time::Instant};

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
        command::{CommandCall, CommandContext, RunState},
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
        let count = operations.len();
        match (self.read_slice(&operations, &failures, is_disconnected).await, &*operations) {
            (Ok(results), _) => return (!results.results.is_empty()).then_some(results),
            (Err(error), [Operation::Exec(..)]) if error.is_too_large_to_read() => {
                self.pending.push((operations, ExecutionMode::Transaction));
            }
            (Err(error), _) if count == 1 || self.is_abandoned => {
                return Some(CommandResults::one(Err(error)));
            }
            (Err(error), _) if error.may_succeed_individually() || failures.of_reads.is_some() => {
                let single =
                    |at| (operations.slice(at..at + 1), ExecutionMode::Read(failures.clone()));
                self.pending.extend((0..count).rev().map(single));
            }
            // After `READONLY`, only `EXEC` needs the leader.
            (Err(error), all)
                if self.client.consistency == Consistency::Stale && failures.runs_exec(all) =>
            {
                let failures = KnownFailures { of_execs: Some(error.into()), ..failures };
                self.pending.push((operations, ExecutionMode::Read(failures)));
            }
            // Commands such as `SELECT` must still run.
            (Err(error), _) => {
                let failures = KnownFailures { of_reads: Some(error.into()), ..failures };
                self.pending.push((operations, ExecutionMode::Read(failures)));
            }
        }
        None
    }

    async fn read_slice(
        &mut self,
        operations: &Operations,
        failures: &KnownFailures,
        is_disconnected: DisconnectCheck<'_>,
    ) -> Result<CommandResults, CommandError> {
        let is_running = |operation: &&Operation| failures.of(operation).is_none();
        let running = || operations.iter().filter(is_running).flat_map(Operation::calls);
        let arguments: usize = running().map(|call| call.arguments.len()).sum();
        let mut arguments_meter = MemoryMeter::default();
        arguments_meter.add(&self.node.reply_budget, arguments * ARGUMENT_BYTES)?;

        let is_shared = operations.len() > 1 || self.view.is_some();
        if self.view.is_none() {
            self.load(operations, failures).await?;
        }

        let Self { node, client, view: Some(view), .. } = self else { return Err(ABANDONED) };
        let pool = pool_for(running(), view);
        // Only a read that is known to be slow stops for a client that may have just half-closed.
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
        let done = results.results.len();
        if is_shared
            && matches!(results.results.last(), Some(Err(error)) if may_succeed_alone(error))
        {
            // Repeat the operation once the values of its neighbors have been released.
            results.results.pop();
            for range in [done..operations.len(), done - 1..done] {
                if !range.is_empty() {
                    self.pending
                        .push((operations.slice(range), ExecutionMode::Read(failures.clone())));
                }
            }
        } else if done < operations.len() {
            let rest = operations.slice(done..operations.len());
            self.pending.push((rest, ExecutionMode::ContinuedRead(failures.clone())));
        }
        Ok(results)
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
        let inputs = (self.node.clone(), self.client.clone(), operations.clone(), failures.clone());
        let abandoned = CancellationToken::new();
        let _stop_on_drop = abandoned.clone().drop_guard();
        let read = self.session.finish_read(view, obstacle, move |view| {
            let (node, client, operations, failures) = &inputs;
            ReadSlice { node, client, operations, failures }.run(view, Some(&abandoned))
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
        let single = if let [Operation::Command(call)] = &**operations { Some(call) } else { None };
        if single.is_some_and(|call| {
            call.spec.has(CommandFlag::Status)
                && KeyCounts::from_arguments(&call.arguments) == KeyCounts::Estimated
        }) {
            Box::pin(node.keyspace.refresh(&node.service, caller)).await;
        }

        let runs_exec = failures.runs_exec(operations);
        let consistency = if runs_exec { Consistency::Linearizable } else { client.consistency };
        let keys = operations.keys(client.database, |operation| failures.of(operation).is_none());

        let view = view.insert(session.view(caller, keys.len().min(RUN_KEYS_MAX)));
        Ok(session.load_view(view, keys, consistency, single.is_some()).await?)
    }
}

fn may_succeed_alone(error: &CommandError) -> bool {
    error.is_resource_exhaustion() && !error.is_timeout()
}

fn uses_paged_head(context: &CommandContext<'_>, call: &CommandCall) -> bool {
    context.view.has_paged_heads()
        && (context.view.has_one_key()
            || call.keys(context.client.database).any(|(key, _)| context.view.is_paged_head(&key)))
}

/// Returns the thread pool that the commands need, or `None` if they can start on an async worker.
fn pool_for<'a>(
    calls: impl Iterator<Item = &'a CommandCall>,
    view: &TransactionView,
) -> Option<ReadPool> {
    let mut steps = 0;
    for call @ CommandCall { spec, arguments } in calls {
        let is_listing = spec.kind == CommandKind::Listing;
        if spec.options.is_slow.map_or(is_listing, |is_slow| is_slow(arguments)) {
            return Some(ReadPool::Listing);
        }
        if spec.read_requirement == ReadRequirement::Value {
            steps += call.steps();
        }
    }

    let pool = if view.has_paged_heads() { ReadPool::Parts } else { ReadPool::Heavy };
    (steps > 0 && view.is_heavy(steps)).then_some(pool)
}

struct ReadSlice<'a> {
    node: &'a RespNode,
    client: &'a Arc<ClientSettings>,
    operations: &'a [Operation],
    failures: &'a KnownFailures,
}

impl ReadSlice<'_> {
    /// Runs at least one operation, and more until the replies fill a socket buffer or the time
    /// slice is over.
    fn run(
        &self,
        view: &mut TransactionView,
        abandoned: Option<&CancellationToken>,
    ) -> (CommandResults, Arc<ClientSettings>) {
        let started = view.started();
        let after = |time| Deadline::at(started + time).or_when(abandoned).on(view);
        let deadline = &after(LISTING_TIME_MAX);
        let exec_deadline = &after(view.time_limits().transaction);
        let slice_time = if view.is_on_thread() {
            Some(READ_SLICE_TIME)
        } else {
            view.has_paged_heads().then_some(INLINE_SLICE_TIME)
        };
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
        let mut slice_end = None;
        for (index, operation) in self.operations.iter().enumerate() {
            // The time slice starts after the first command, which may have parsed a hash that the
            // others reuse.
            let is_over =
                |time| Instant::now() > *slice_end.get_or_insert_with(|| Instant::now() + time);
            let before = context.state.meter.bytes();
            if index > 0
                && (before >= SEND_BYTES
                    || context.view.is_interrupted()
                    || slice_time.is_some_and(is_over))
            {
                break;
            }

            if index.is_multiple_of(PREFETCHED_COMMANDS_MAX) {
                let upcoming = self.operations.iter().skip(index).flat_map(Operation::calls);
                prefetch_members(context, upcoming);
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
