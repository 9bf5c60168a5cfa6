//! Runs operations that do not write, for the executor.
//!
//! The values of the operations' keys are loaded into one view. The operations then run in
//! [slices](ReadSlice). A slice normally runs on the async worker. A slow one, such as a listing,
//! runs on a separate thread, so that it does not delay other connections.

mod slice;

use std::sync::Arc;

use kvstore_service::{Caller, InlineRead, ReadObstacle, ReadPool, ReadRequirement};
use kvstore_structures::TransactionView;
use kvstore_types::Consistency;
use tokio_util::sync::CancellationToken;

pub(super) use self::slice::{ReadSlice, SliceOutput, may_succeed_alone};
use super::{
    RunContext,
    disconnect::{Abandonment, DisconnectCheck, IGNORE_DISCONNECT},
};
use crate::{
    commands::KeyCounts,
    error::{ABANDONED, CommandError},
    handler::{
        call::CommandCall,
        properties::{CommandFlag, CommandKind},
    },
    limits::{ARGUMENT_BYTES, RUN_KEYS_MAX},
    node::{memory_meter::MemoryMeter, state::RespNode},
};

/// Keeps the values that a read has loaded, for its later slices. They stay reserved while their
/// replies are sent.
#[derive(Default)]
pub(super) struct Reader {
    view: Option<TransactionView>,
}

impl Reader {
    pub(super) const fn has_values(&self) -> bool {
        self.view.is_some()
    }

    #[inline]
    pub(super) fn release_values(&mut self) {
        if self.view.is_some() {
            self.view = None;
        }
    }

    /// Runs a slice on the async worker if possible, and otherwise on a thread.
    pub(super) async fn read(
        &mut self,
        context: RunContext<'_>,
        slice: ReadSlice<'_>,
        abandonment: &mut Abandonment,
        mut is_disconnected: DisconnectCheck<'_>,
    ) -> Result<SliceOutput, CommandError> {
        let arguments: usize = slice.remaining_calls().map(|call| call.arguments.len()).sum();
        let mut arguments_meter = MemoryMeter::default();
        arguments_meter.add(&context.node.reply_budget, arguments * ARGUMENT_BYTES)?;

        if self.view.is_none() {
            self.load_view(context, &slice).await?;
        }
        let view = self.view.as_mut().ok_or(ABANDONED)?;

        let obstacle = match pool_for(context.node, slice.remaining_calls(), view) {
            // Such a command can have an effect, which must not depend on whether its client waits.
            Some(pool @ ReadPool::OtherNodes) => {
                is_disconnected = IGNORE_DISCONNECT;
                ReadObstacle::NeedsThread(pool)
            }
            Some(pool) => ReadObstacle::NeedsThread(pool),
            None => match context.session.read_inline(view, |view| slice.run(view, None)).await? {
                InlineRead::Finished(output) => return Ok(output),
                InlineRead::Unfinished(obstacle) => {
                    // A client that has stopped sending may still expect replies, so only the reads
                    // that are known to be slow are stopped for it.
                    is_disconnected = IGNORE_DISCONNECT;
                    obstacle
                }
            },
        };

        let on_thread = self.run_on_thread(context, &slice, obstacle);
        Box::pin(abandonment.while_connected(is_disconnected, on_thread)).await
    }

    /// Reads the keys of the operations into a new view.
    async fn load_view(
        &mut self,
        context: RunContext<'_>,
        slice: &ReadSlice<'_>,
    ) -> Result<(), CommandError> {
        let RunContext { node, session, caller } = context;
        let ReadSlice { client, operations, failures, .. } = *slice;

        let single = operations.single_call();
        if single.is_some_and(|call| needs_key_estimate(node, caller, call)) {
            Box::pin(node.keyspace.refresh(&node.service, caller)).await;
        }

        let runs_exec = failures.runs_exec(operations);
        let consistency = if runs_exec { Consistency::Linearizable } else { client.consistency };
        let keys =
            operations.keys(client.database, |operation| failures.error_for(operation).is_none());

        let view = self.view.insert(session.view(caller, keys.len().min(RUN_KEYS_MAX)));
        let is_one_command = single.is_some();
        Ok(session.load_view(view, keys, consistency, is_one_command).await?)
    }

    /// Runs a slice on a thread, which needs its own copy of the inputs.
    async fn run_on_thread(
        &mut self,
        context: RunContext<'_>,
        slice: &ReadSlice<'_>,
        obstacle: ReadObstacle,
    ) -> Result<SliceOutput, CommandError> {
        let view = Box::new(self.view.take().ok_or(ABANDONED)?);
        let node = Arc::clone(context.node);
        let client = Arc::clone(slice.client);
        let operations = slice.operations.clone();
        let failures = slice.failures.clone();

        let abandoned = CancellationToken::new();
        let _stop_on_drop = abandoned.clone().drop_guard();
        let read = context.session.finish_read(view, obstacle, move |view| {
            let slice = ReadSlice {
                node: &node,
                client: &client,
                operations: &operations,
                failures: &failures,
            };
            slice.run(view, Some(&abandoned))
        });

        let (output, view) = read.await?;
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
    node: &RespNode,
    calls: impl Iterator<Item = &'a CommandCall>,
    view: &TransactionView,
) -> Option<ReadPool> {
    // The estimated work of the commands that need their keys' whole values.
    let mut steps = 0;
    for call in calls {
        if call.spec.options.asks_nodes.is_some_and(|asks_nodes| asks_nodes(&call.arguments))
            && node.service.node_presence().is_some()
        {
            return Some(ReadPool::OtherNodes);
        }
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
