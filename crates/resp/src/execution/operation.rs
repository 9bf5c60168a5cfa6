//! Defines an operation and runs it, for a transaction or a read. This also has the lists of
//! operations and results that the executor works with.

use std::{
    ops::{Deref, Range},
    sync::Arc,
};

use kvstore_service::{DeclaredKeys, MissingKeyWatch, ReadRequirement, RejectionReason};
use kvstore_types::{Key, Revision};
use smallvec::SmallVec;

use super::prefetch::prefetch_members;
use crate::{
    data::databases::DatabaseNumber,
    error::{CommandError, REPLY_TOO_LARGE},
    handler::{
        call::CommandCall,
        command::{CommandContext, CommandResult},
        properties::CommandKind,
    },
    limits::{PREFETCHED_COMMANDS_MAX, REPLIES_BYTES_MAX, RUN_KEYS_MAX},
    node::memory_meter::MemoryMeter,
    protocol::reply::Reply,
};

/// The keys passed to `WATCH`.
#[derive(Clone, Default)]
pub(crate) struct Watch {
    /// Each key with its revision at that time.
    pub(crate) revisions: Vec<(Key, Option<Revision>)>,
    /// Set if a key was missing. This belongs to the client's node, so the block must run there.
    pub(crate) missing: Option<Arc<MissingKeyWatch>>,
}

/// Why a `MULTI` block has no effect.
enum BlockFailure {
    WatchedKeyWritten,
    Error(CommandError),
}

#[derive(Clone)]
pub(crate) enum Operation {
    Command(CommandCall),
    /// The commands between `MULTI` and `EXEC`, with the watched keys.
    Exec(Vec<CommandCall>, Watch),
}

/// Consecutive operations of one client. Cloning and splitting them is cheap.
#[derive(Clone)]
pub(crate) struct Operations {
    all: Arc<SmallVec<Operation, 1>>,
    range: Range<usize>,
    random_seed: u64,
}

/// The results of several operations, together with their memory reservation.
#[derive(Default)]
pub(crate) struct CommandResults {
    pub(crate) results: SmallVec<CommandResult, 1>,
    pub(crate) meter: MemoryMeter,
}

impl CommandResults {
    pub(crate) fn one(result: CommandResult) -> Self {
        Self { results: [result].into(), meter: MemoryMeter::default() }
    }
}

impl Operation {
    pub(crate) fn calls(&self) -> &[CommandCall] {
        match self {
            Self::Command(call) => std::slice::from_ref(call),
            Self::Exec(calls, _) => calls,
        }
    }

    pub(crate) fn watched(&self) -> &[(Key, Option<Revision>)] {
        if let Self::Exec(_, watch) = self { &watch.revisions } else { &[] }
    }

    pub(crate) const fn watches_missing_key(&self) -> bool {
        matches!(self, Self::Exec(_, Watch { missing: Some(_), .. }))
    }

    pub(crate) const fn is_exec(&self) -> bool {
        matches!(self, Self::Exec(..))
    }

    pub(crate) fn may_write(&self) -> bool {
        self.calls().iter().any(CommandCall::may_write)
    }

    /// Runs the operation atomically, and adds the size of its reply to `wire_bytes`.
    pub(super) fn run(
        &self,
        context: &mut CommandContext<'_>,
        wire_bytes: &mut usize,
    ) -> CommandResult {
        let is_compound = match self {
            Self::Command(call) => call.spec.kind == CommandKind::Script,
            Self::Exec(..) => true,
        };
        context.state.operation.begin(is_compound);

        match self {
            Self::Command(call) => run_call(context, call, wire_bytes),
            Self::Exec(calls, watch) => run_exec(context, calls, watch, wire_bytes),
        }
    }
}

impl Operations {
    pub(crate) fn one(call: CommandCall) -> Self {
        Self::new([Operation::Command(call)])
    }

    pub(crate) fn new(all: impl Into<SmallVec<Operation, 1>>) -> Self {
        let all = Arc::new(all.into());
        Self { range: 0..all.len(), all, random_seed: rand::random() }
    }

    pub(super) fn slice(&self, range: Range<usize>) -> Self {
        let offset = self.range.start;
        Self {
            all: Arc::clone(&self.all),
            range: offset + range.start..offset + range.end,
            ..*self
        }
    }

    /// Returns a value that differs for each operation, and stays the same when they are split.
    pub(super) const fn random_seed(&self, index: usize) -> u64 {
        self.random_seed.wrapping_add((self.range.start + index) as u64)
    }

    /// Returns the command if there is only one, and it is not in a `MULTI` block.
    pub(super) fn single_call(&self) -> Option<&CommandCall> {
        if let [Operation::Command(call)] = &**self { Some(call) } else { None }
    }

    pub(super) fn calls(&self) -> impl Iterator<Item = &CommandCall> {
        self.iter().flat_map(Operation::calls)
    }

    /// Returns the keys of the operations for which `is_included` returns `true`.
    pub(super) fn keys(
        &self,
        mut database: DatabaseNumber,
        is_included: impl Fn(&Operation) -> bool,
    ) -> DeclaredKeys {
        let mut keys = DeclaredKeys::with_capacity(self.len());
        for operation in self.iter().filter(|operation| is_included(operation)) {
            for (key, _) in operation.watched() {
                keys.push((key.clone(), ReadRequirement::Header));
            }

            for call in operation.calls() {
                database = call.database_after(database);
                keys.reserve(call.spec.keys_max(call.arguments.len()).min(RUN_KEYS_MAX));
                call.keys(database).for_each(|key| keys.push(key));
            }
        }
        keys
    }
}

impl Deref for Operations {
    type Target = [Operation];

    fn deref(&self) -> &[Operation] {
        self.all.get(self.range.clone()).unwrap_or_default()
    }
}

/// Runs a `MULTI` block unless a watched key has changed. A failure undoes all of its effects.
fn run_exec(
    context: &mut CommandContext<'_>,
    calls: &[CommandCall],
    watch: &Watch,
    wire_bytes: &mut usize,
) -> CommandResult {
    for (key, revision) in &watch.revisions {
        if !context.view.is_unchanged(key, *revision)? {
            return Ok(Reply::NullArray);
        }
    }

    let client_before = Arc::clone(context.client);
    let audits_before = context.state.effects.audit_count();
    let result = context.atomically(|context| {
        check_missing_keys(context, watch)?;
        let reply = run_queued_calls(context, calls, wire_bytes).map_err(BlockFailure::Error)?;

        // An undeclared key is read later than the check, and may show what has followed a write.
        if watch.missing.is_some() && calls.iter().any(CommandCall::may_block) {
            check_missing_keys(context, watch)?;
        }
        Ok(reply)
    });

    result.or_else(|failure| {
        context.state.effects.drop_audits_after(audits_before);
        *context.client = client_before;
        match failure {
            BlockFailure::WatchedKeyWritten => Ok(Reply::NullArray),
            BlockFailure::Error(error) => Err(error),
        }
    })
}

/// Fails if a watched key that is missing has existed in the meantime.
fn check_missing_keys(context: &mut CommandContext<'_>, watch: &Watch) -> Result<(), BlockFailure> {
    let Some(missing) = &watch.missing else { return Ok(()) };
    match missing.has_seen_write(context.view) {
        Ok(false) => Ok(()),
        Ok(true) => Err(BlockFailure::WatchedKeyWritten),
        Err(error) => Err(BlockFailure::Error(error.into())),
    }
}

/// Returns the array of the calls' replies, including the errors that affect only one call.
fn run_queued_calls(
    context: &mut CommandContext<'_>,
    calls: &[CommandCall],
    wire_bytes: &mut usize,
) -> CommandResult {
    let mut replies = Vec::with_capacity(calls.len());
    for chunk in calls.chunks(PREFETCHED_COMMANDS_MAX) {
        prefetch_members(context, chunk.iter());
        for call in chunk {
            replies.push(match run_call(context, call, wire_bytes) {
                Err(error @ CommandError::Text(_)) => error.into_reply(),
                result => result?,
            });
        }
    }
    Ok(Reply::Array(replies))
}

/// Runs a command and charges for its reply. If the reply is too large, the caller must roll back.
fn run_call(
    context: &mut CommandContext<'_>,
    call: &CommandCall,
    wire_bytes: &mut usize,
) -> CommandResult {
    context.check_deadline()?;

    let memory_before = context.state.meter.bytes();
    let writes_before = context.state.effects.writes();
    context.state.operation.begin_command(call.spec.kind == CommandKind::Script);
    let result = context.call(call.spec, &call.arguments);

    let is_out_of_memory =
        result.as_ref().is_err_and(|error| error.reason() == Some(RejectionReason::MemoryFull));
    if is_out_of_memory
        && context.state.meter.bytes() as u64 > context.node.reply_budget.limit() / 2
    {
        // The replies occupy more than half of the budget, so a retry would fail in the same way.
        // Clear the failure that the view has recorded, so that the client gets this error instead.
        context.view.take_memory_failure();
        return Err(REPLY_TOO_LARGE);
    }

    let (memory_bytes, sent_bytes) = match &result {
        Ok(reply) => (reply.memory_bytes(), reply.wire_bytes()),
        Err(error) => (error.memory_bytes(), error.memory_bytes()),
    };
    let has_only_read = context.state.effects.writes() == writes_before;
    if has_only_read {
        context.state.effects.count_read_reply(sent_bytes);
    }

    *wire_bytes += sent_bytes;
    if *wire_bytes > REPLIES_BYTES_MAX {
        return Err(REPLY_TOO_LARGE);
    }

    // Charge exactly the reply's size, no matter how much the handler has charged.
    let memory_after = memory_before + memory_bytes;
    context.state.meter.release_to(memory_after);
    let uncharged = memory_after - context.state.meter.bytes();
    context.charge(uncharged)?;
    result
}
