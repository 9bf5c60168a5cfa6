//! Runs one slice of a read.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_structures::TransactionView;
use kvstore_types::Consistency;
use smallvec::SmallVec;
use tokio_util::sync::CancellationToken;

use crate::{
    commands::COMMAND_TABLE,
    data::deadline::Deadline,
    error::CommandError,
    execution::{
        known_failures::KnownFailures,
        operation::{CommandResults, Operation, Operations},
        prefetch::prefetch_members,
    },
    handler::{
        call::CommandCall,
        command::{CommandContext, CommandResult},
        properties::CommandKind,
        run_state::RunState,
    },
    limits::{
        INLINE_SLICE_TIME, LISTING_TIME_MAX, PREFETCHED_COMMANDS_MAX, READ_SLICE_TIME, SEND_BYTES,
    },
    node::{client::ClientSettings, state::RespNode},
};

/// A *slice* consists of as many leading operations of a read as fill about one socket buffer with
/// replies, or as fit into a short time.
pub(in crate::execution) struct ReadSlice<'a> {
    pub(in crate::execution) node: &'a RespNode,
    pub(in crate::execution) client: &'a Arc<ClientSettings>,
    pub(in crate::execution) operations: &'a Operations,
    /// Earlier failures of the store, which the affected operations return instead of running.
    pub(in crate::execution) failures: &'a KnownFailures,
}

pub(in crate::execution) struct SliceOutput {
    pub(in crate::execution) results: CommandResults,
    /// The client's settings afterwards, which a command such as `SELECT` changes.
    pub(in crate::execution) client: Arc<ClientSettings>,
}

impl ReadSlice<'_> {
    /// Returns the commands that have not failed yet.
    pub(super) fn remaining_calls(&self) -> impl Iterator<Item = &CommandCall> {
        self.failures.remaining_calls(self.operations)
    }

    /// Runs at least one operation. `abandoned` lets the connection stop a slice on another thread.
    pub(super) fn run(
        &self,
        view: &mut TransactionView,
        abandoned: Option<&CancellationToken>,
    ) -> SliceOutput {
        // A `MULTI` block has the time limit of a transaction, even if it only reads.
        let started = view.started();
        let deadline = &Deadline::at(started + LISTING_TIME_MAX).or_when(abandoned).on(view);
        let exec_end = started + view.time_limits().transaction;
        let exec_deadline = &Deadline::at(exec_end).or_when(abandoned).on(view);
        let mut time_slice = TimeSlice::for_view(view);

        let is_stale = self.client.consistency == Consistency::Stale;
        if is_stale && !self.operations.iter().any(Operation::is_exec) {
            view.allow_stale_result();
        }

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

        SliceOutput { results: CommandResults { results, meter: state.meter }, client }
    }

    /// Returns the result of one operation, and releases its memory if it fails.
    #[inline]
    fn run_operation(
        &self,
        context: &mut CommandContext<'_>,
        operation: &Operation,
    ) -> CommandResult {
        if let Some(error) = self.failures.error_for(operation) {
            return Err(error.clone());
        }

        let memory_before = context.state.meter.bytes();
        let result = match operation {
            // A simple read skips the memory accounting of `Operation::run`. Its reply mostly
            // refers to values that the view has reserved, and its handler accounts for any copies.
            // Pipelined reads such as `STRLEN` are about 5% faster for that.
            Operation::Command(call @ CommandCall { spec, arguments })
                if matches!(spec.kind, CommandKind::Get | CommandKind::Read)
                    && !uses_paged_collection(context, call)
                    && !context.client.tracks_reads() =>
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

/// Returns whether an operation may have failed only because others use the same resources.
pub(in crate::execution) fn may_succeed_alone(error: &CommandError) -> bool {
    error.is_resource_exhaustion() && !error.is_timeout()
}

fn uses_paged_collection(context: &CommandContext<'_>, call: &CommandCall) -> bool {
    let view = &*context.view;
    if !view.has_paged_heads() {
        return false;
    }

    // If the view has only one key, that key is the paged one, so no lookup is needed.
    view.has_one_key()
        || call.keys(context.client.database).any(|(key, _)| view.is_paged_head(&key))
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
        let now = Instant::now();
        let end = *self.end.get_or_insert(now + length);
        now > end
    }
}
