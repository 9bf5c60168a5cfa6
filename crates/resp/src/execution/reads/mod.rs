//! Runs operations that do not write, for the executor.
//!
//! The values of the operations' keys are loaded into one *view*. The operations then run in
//! *slices*, whose replies fill about one socket buffer each. A slice normally runs on the async
//! worker. A slow one, such as a listing, runs on a separate thread, so that it does not delay
//! other connections.

mod slice;

use std::sync::Arc;

use kvstore_service::{
    Caller, InlineRead, ReadObstacle, ReadPool, ReadRequirement, TransactionView,
};
use kvstore_types::Consistency;
use tokio_util::sync::CancellationToken;

use crate::{
    commands::KeyCounts,
    error::{ABANDONED, CommandError},
    execution::{
        disconnect::{DisconnectCheck, IGNORE_DISCONNECT},
        executor::Executor,
        known_failures::KnownFailures,
        operation::{CommandResults, Operations},
        reads::slice::{ReadSlice, SliceOutput, may_succeed_alone},
    },
    handler::{
        call::CommandCall,
        memory_meter::MemoryMeter,
        properties::{CommandFlag, CommandKind},
    },
    limits::{ARGUMENT_BYTES, RUN_KEYS_MAX},
    node::state::RespNode,
};

impl Executor<'_> {
    /// Runs the first slice of the operations, and schedules the others. `failures` holds the
    /// errors of earlier attempts. An operation that one of them affects gets that error instead of
    /// running.
    pub(super) async fn read_slice(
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
        let is_view_shared = operations.len() > 1 || self.view.is_some();
        if self.view.is_none() {
            self.load_view(operations, failures).await?;
        }

        let SliceOutput { mut results, client } =
            self.run_slice(operations, failures, is_disconnected).await?;
        self.client = client;

        // The other values in the view may have used up the resources of the last operation.
        let is_last_starved =
            matches!(results.results.last(), Some(Err(error)) if may_succeed_alone(error));
        if is_view_shared && is_last_starved {
            results.results.pop();
            self.repeat_read_alone(results.results.len(), operations, failures);
        } else {
            self.continue_read_at(results.results.len(), operations, failures);
        }
        Ok(results)
    }

    /// Reads the keys of the operations into a new view.
    async fn load_view(
        &mut self,
        operations: &Operations,
        failures: &KnownFailures,
    ) -> Result<(), CommandError> {
        let Self { node, session, caller, client, view, .. } = self;
        let single = operations.single_call();
        if single.is_some_and(|call| needs_key_estimate(node, caller, call)) {
            Box::pin(node.keyspace.refresh(&node.service, caller)).await;
        }

        let runs_exec = failures.runs_exec(operations);
        let consistency = if runs_exec { Consistency::Linearizable } else { client.consistency };
        let keys =
            operations.keys(client.database, |operation| failures.error_for(operation).is_none());

        let view = view.insert(session.view(caller, keys.len().min(RUN_KEYS_MAX)));
        // The keys of a single command may be read separately if one snapshot cannot hold them.
        let may_split = single.is_some();
        Ok(session.load_view(view, keys, consistency, may_split).await?)
    }

    /// Runs a slice on the async worker if possible, and otherwise on a thread.
    async fn run_slice(
        &mut self,
        operations: &Operations,
        failures: &KnownFailures,
        is_disconnected: DisconnectCheck<'_>,
    ) -> Result<SliceOutput, CommandError> {
        let Self { node, client, view: Some(view), .. } = self else { return Err(ABANDONED) };
        if let Some(pool) = pool_for(failures.remaining_calls(operations), view) {
            let obstacle = ReadObstacle::NeedsThread(pool);
            return Box::pin(self.run_on_thread(operations, failures, obstacle, is_disconnected))
                .await;
        }

        let slice = ReadSlice { node, client, operations, failures };
        let attempt = self.session.read_inline(view, |view| slice.run(view, None)).await?;
        match attempt {
            InlineRead::Finished(output) => Ok(output),
            // A client that has stopped sending may still expect replies, so only the reads above,
            // which are known to be slow, are stopped for it.
            InlineRead::Unfinished(obstacle) => {
                Box::pin(self.run_on_thread(operations, failures, obstacle, IGNORE_DISCONNECT))
                    .await
            }
        }
    }

    /// Runs a slice on a thread, which needs its own copy of the inputs.
    async fn run_on_thread(
        &mut self,
        operations: &Operations,
        failures: &KnownFailures,
        obstacle: ReadObstacle,
        is_disconnected: DisconnectCheck<'_>,
    ) -> Result<SliceOutput, CommandError> {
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

        let (output, view) = self.while_connected(is_disconnected, read).await?;
        self.view = view.map(|view| *view);
        Ok(output)
    }
}

fn needs_key_estimate(node: &RespNode, caller: &Caller, call: &CommandCall) -> bool {
    if !call.spec.has(CommandFlag::Status) {
        return false;
    }
    match KeyCounts::from_arguments(&call.arguments) {
        KeyCounts::Estimated => true,
        KeyCounts::Exact => node.keyspace.is_too_large(caller),
        KeyCounts::Omitted => false,
    }
}

/// Returns the thread pool that the commands need, or `None` if they can start on an async worker.
fn pool_for<'a>(
    calls: impl Iterator<Item = &'a CommandCall>,
    view: &TransactionView,
) -> Option<ReadPool> {
    // The estimated work of the commands that need their keys' whole values.
    let mut steps = 0;
    for call in calls {
        if is_slow(call) {
            return Some(ReadPool::Listing);
        }
        if call.spec.read_requirement == ReadRequirement::Value {
            steps += call.steps();
        }
    }

    if steps == 0 || !view.is_heavy(steps) {
        return None;
    }
    Some(if view.has_paged_heads() { ReadPool::Parts } else { ReadPool::Heavy })
}

#[inline]
fn is_slow(call: &CommandCall) -> bool {
    match call.spec.options.is_slow {
        Some(is_slow) => is_slow(&call.arguments),
        None => call.spec.kind == CommandKind::Listing,
    }
}
