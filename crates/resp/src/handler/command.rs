//! The types that describe a command and the context in which it runs. The commands themselves are
//! implemented in `commands/`.
//!
//! A `CommandSpec` is a row of the command table, and a `CommandCall` adds a client's arguments.
//! The handler runs in a `CommandContext`, whose *view* holds the transaction's reads and its
//! uncommitted writes. A *run* is a group of pipelined commands that are executed together.
//!
//! Hash commands keep parsed hashes in `RunState::hashes`, which can be newer than the view.
//! `CommandContext::call` writes those hashes back before another command can see their values.

use std::sync::Arc;

use bytes::Bytes;
use foldhash::HashMap;
use kvstore_service::{Permission, ReadRequirement, ServiceError, TransactionView, ViewError};
use kvstore_types::Key;
use smallvec::SmallVec;

use crate::{
    data::{databases::DatabaseNumber, hash_cache::HashCache},
    error::CommandError,
    handler::{
        arguments::arity_allows,
        deadline::Deadline,
        memory_meter::MemoryMeter,
        properties::{CommandFlag, CommandKind, CommandOptions, ConnectionAction, KeyPositions},
    },
    limits::RUN_KEYS_MAX,
    node::{channels::CountedReceivers, client::ClientSettings, state::RespNode},
    protocol::{numbers::integer, reply::Reply},
};

/// Copying this many bytes counts as one step, the unit in which [`CommandCall::steps`] estimates
/// the cost of a command.
pub(crate) const STEP_BYTES: usize = 256;

pub(crate) type CommandResult = Result<Reply, CommandError>;

/// Runs a command with its arguments, which exclude the command name. A handler may be retried, so
/// it must not modify anything but its context.
pub(crate) type CommandHandler = fn(&mut CommandContext<'_>, &[Bytes]) -> CommandResult;

/// An entry in the command table.
#[derive(Debug)]
pub(crate) struct CommandSpec {
    pub(crate) name: &'static str,
    /// The number of arguments including the command name, as in Redis. A negative number is a
    /// minimum.
    pub(crate) arity: i8,
    pub(crate) kind: CommandKind,
    pub(crate) keys: KeyPositions,
    pub(crate) read_requirement: ReadRequirement,
    /// One bit for each [`CommandFlag`].
    pub(crate) flags: u32,
    pub(crate) handler: CommandHandler,
    pub(crate) options: CommandOptions,
}

impl CommandSpec {
    /// Returns whether the command accepts this number of arguments, including its name.
    pub(crate) fn accepts(&self, arguments: usize) -> bool {
        arity_allows(self.arity, arguments)
    }

    /// Returns whether the command itself is a write, which excludes scripts. `XREAD`, whose keys
    /// are `KeyPositions::Streams`, is the only blocking command that does not write.
    pub(crate) fn writes(&self) -> bool {
        matches!(self.kind, CommandKind::Write | CommandKind::CrossDb | CommandKind::Flush)
            || (self.kind == CommandKind::Blocking && self.keys != KeyPositions::Streams)
    }

    pub(crate) const fn has(&self, flag: CommandFlag) -> bool {
        self.flags & (1 << flag as u32) != 0
    }

    /// Like `writes`, but includes scripts, whose commands are not known in advance.
    pub(crate) fn may_write(&self) -> bool {
        self.writes() || self.kind == CommandKind::Script
    }

    /// Returns whether a call can do more than remove data. A script is judged by the commands that
    /// it calls.
    #[inline]
    fn may_add(&self, arguments: &[Bytes]) -> bool {
        let has_flag = self.has(CommandFlag::OnlyRemoves);
        let only_removes = self.options.only_removes.map_or(has_flag, |test| test(arguments));
        !only_removes && self.kind != CommandKind::Script
    }

    /// Returns whether the command may be slow or use keys that are not known in advance.
    pub(crate) const fn may_block(&self) -> bool {
        use CommandKind::{CrossDb, Flush, Listing, Script};
        matches!(self.kind, CrossDb | Listing | Flush | Script)
    }

    /// Returns whether the command can share a transaction with unrelated commands, which may be
    /// repeated or executed on the leader.
    pub(crate) const fn can_share_run(&self) -> bool {
        use CommandKind::{CrossDb, Get, Plain, Read, Script, Write};
        matches!(self.kind, Plain | Get | Read | Write | CrossDb | Script)
            && !self.has(CommandFlag::NodeLocal)
    }

    /// Fails if the command would flush database 0 for a client that may not do so.
    pub(crate) fn check_flush(&self, client: &ClientSettings) -> Result<(), CommandError> {
        let includes_db0 = self.has(CommandFlag::AllDatabases) || client.database.number() == 0;
        if self.kind == CommandKind::Flush && includes_db0 && !client.may_flush_db0 {
            let permission = Permission::Admin;
            return Err(ServiceError::Forbidden { permission, keys: Box::default() }.into());
        }
        Ok(())
    }

    /// Returns whether the command is subject to load shedding.
    pub(crate) const fn uses_store(&self) -> bool {
        use ConnectionAction::{Exec, Watch};
        match self.kind {
            CommandKind::Plain | CommandKind::Session => false,
            CommandKind::Mode => matches!(self.options.action, Some(Exec | Watch)),
            _ => !self.has(CommandFlag::Status),
        }
    }

    /// Returns whether the command is queued after `MULTI`, instead of running at once.
    pub(crate) const fn is_queued(&self) -> bool {
        use ConnectionAction::{Discard, Exec, Multi, Quit, Reset, Watch};
        !matches!(self.options.action, Some(Multi | Exec | Discard | Watch | Quit | Reset))
    }

    /// Returns the maximum number of keys in a call with this number of arguments, including the
    /// command name.
    pub(crate) const fn keys_max(&self, arguments: usize) -> usize {
        match self.keys {
            KeyPositions::None | KeyPositions::First | KeyPositions::Second => 1,
            KeyPositions::FirstTwo => 2,
            KeyPositions::Pairs => arguments / 2,
            _ => arguments,
        }
    }

    #[inline(always)]
    pub(crate) fn key_names<'a>(
        &self,
        arguments: &'a [Bytes],
    ) -> impl Iterator<Item = &'a Bytes> + use<'a> {
        // The keys are every `step`th of the `count` arguments that follow the first `skipped`
        // ones. For example, `MSET a 1 b 2` has `(0, 2, usize::MAX)`, and `EVAL script 1 a x` has
        // `(2, 1, 1)`. The destination of `FirstAndCounted` is added separately below.
        let (skipped, step, count) = match self.keys {
            KeyPositions::None => (0, 1, 0),
            KeyPositions::First => (0, 1, 1),
            KeyPositions::Second => (1, 1, 1),
            KeyPositions::FirstTwo => (0, 1, 2),
            KeyPositions::All => (0, 1, usize::MAX),
            KeyPositions::Pairs => (0, 2, usize::MAX),
            KeyPositions::Counted => (2, 1, key_count_at(arguments, 1)),
            KeyPositions::CountedFirst => (1, 1, key_count_at(arguments, 0)),
            KeyPositions::AllButLast => (0, 1, arguments.len().saturating_sub(1)),
            KeyPositions::AllButFirst => (1, 1, usize::MAX),
            KeyPositions::FirstAndCounted => (2, 1, key_count_at(arguments, 1)),
            KeyPositions::Streams | KeyPositions::GroupStreams => {
                // The keyword is followed by the keys, and then by an equal number of IDs.
                let first_key = position_of_streams(arguments) + 1;
                (first_key, 1, arguments.len().saturating_sub(first_key) / 2)
            }
        };

        let has_destination = self.keys == KeyPositions::FirstAndCounted;
        let destination = if has_destination { arguments.first() } else { None };

        // A call may have fewer arguments than it declares, which its handler reports.
        let (_, names) = arguments.split_at(skipped.min(arguments.len()));
        let names = names.get(..count).unwrap_or(names);
        destination.into_iter().chain(names.iter().step_by(step))
    }
}

/// Returns the number of keys that an argument declares, or 0 if it is missing or invalid.
fn key_count_at(arguments: &[Bytes], index: usize) -> usize {
    let count = arguments.get(index).and_then(|count| integer(count));
    count.and_then(|count| usize::try_from(count).ok()).unwrap_or(0)
}

/// Returns the index of the `STREAMS` keyword, or an index past the end if there is none.
fn position_of_streams(arguments: &[Bytes]) -> usize {
    /// The length of `GROUP group consumer`.
    const GROUP_WORDS: usize = 3;

    let mut index = 0;
    while let Some(word) = arguments.get(index)
        && !word.eq_ignore_ascii_case(b"streams")
    {
        // A consumer group or a consumer can be named "streams".
        index += if word.eq_ignore_ascii_case(b"group") { GROUP_WORDS } else { 1 };
    }
    index
}

/// A command with its arguments.
#[derive(Debug, Clone)]
pub(crate) struct CommandCall {
    pub(crate) spec: &'static CommandSpec,
    pub(crate) arguments: SmallVec<[Bytes; 3]>,
}

impl CommandCall {
    /// Returns the number of arguments, including the command name.
    pub(crate) fn len_with_name(&self) -> usize {
        self.arguments.len() + 1
    }

    /// Estimates the cost of the call in steps of work.
    pub(crate) fn steps(&self) -> usize {
        let bytes: usize = self.arguments.iter().map(Bytes::len).sum();
        let extra = self.spec.options.steps.map_or(0, |steps| steps(&self.arguments));
        1 + self.arguments.len() / 4 + bytes / STEP_BYTES + extra
    }

    /// Returns whether the call needs several commits if it runs outside a transaction.
    pub(crate) fn deletes_in_batches(&self) -> bool {
        let is_large_delete =
            self.spec.has(CommandFlag::Deletes) && self.arguments.len() > RUN_KEYS_MAX;
        self.spec.kind == CommandKind::Flush || is_large_delete
    }

    /// Returns the database that is selected after the call.
    pub(crate) fn database_after(&self, database: DatabaseNumber) -> DatabaseNumber {
        match &*self.arguments {
            [number] if self.spec.has(CommandFlag::Selects) => {
                DatabaseNumber::parse(number).unwrap_or(database)
            }
            _ => database,
        }
    }

    /// Returns the keys of the call. Invalid keys are skipped here and rejected by the handler.
    pub(crate) fn keys(
        &self,
        database: DatabaseNumber,
    ) -> impl Iterator<Item = (Key, ReadRequirement)> {
        let Self { spec, arguments } = self;
        let need = spec.options.needs.map_or(spec.read_requirement, |needs| needs(arguments));
        spec.key_names(arguments).filter_map(move |name| Some((database.key(name).ok()?, need)))
    }
}

/// The command table, indexed by name.
pub(crate) struct CommandTable {
    pub(crate) specs: &'static [CommandSpec],
    indexes: HashMap<(u128, usize), usize>,
}

impl CommandTable {
    pub(crate) fn new(specs: &'static [CommandSpec]) -> Self {
        let names = specs.iter().map(|spec| pack(spec.name.as_bytes()));
        let indexes = names.zip(0..).filter_map(|(name, index)| Some((name?, index)));
        Self { specs, indexes: indexes.collect() }
    }

    /// Looks up a command and returns its index in the table and its specification.
    pub(crate) fn find(&self, name: &[u8]) -> Option<(usize, &'static CommandSpec)> {
        // The two most frequent commands are first in the table, and need no hashing.
        let index = match name {
            b"GET" | b"get" => 0,
            b"SET" | b"set" => 1,
            _ => *self.indexes.get(&pack(name)?)?,
        };
        Some((index, self.specs.get(index)?))
    }
}

/// Returns a name in lowercase as a number, with its length. The length distinguishes a name from
/// the same name with trailing zero bytes. A name of more than 16 bytes yields `None`.
fn pack(name: &[u8]) -> Option<(u128, usize)> {
    let mut padded = [0; 16];
    padded.get_mut(..name.len())?.copy_from_slice(name);
    padded.make_ascii_lowercase();
    Some((u128::from_le_bytes(padded), name.len()))
}

/// The state that the commands of one transaction or one run of reads share, in addition to their
/// `TransactionView`.
#[derive(Default)]
pub(crate) struct RunState {
    pub(crate) hashes: HashCache,
    /// The memory used by the replies so far.
    pub(crate) meter: MemoryMeter,
    /// The subscriptions that `PUBLISH` has counted as receivers. They cannot end until this value
    /// is dropped.
    pub(crate) counted: CountedReceivers,
    /// Set if the command removes a range that is too large for one transaction.
    pub(crate) removal: Option<RemovalBatch>,
    pub(crate) origin: CommandOrigin,
    /// Whether a command has used the state of this node.
    pub(crate) uses_node: bool,
    /// Whether a forwarded transaction was interrupted because it needs the node of its client.
    pub(crate) needs_origin: bool,
    /// Whether the running operation is a script or a `MULTI` block.
    pub(crate) is_compound: bool,
    /// The result of `TIME`, once the running script or `MULTI` block has asked for it.
    pub(crate) time_micros: Option<i64>,
    /// The number of commands that have written, including those that scripts called.
    pub(crate) writes: usize,
    /// Whether one of those commands can do more than remove data.
    pub(crate) has_added: bool,
    /// Whether a script or a `MULTI` block has flushed any keys.
    pub(crate) has_flushed: bool,
    /// The size of the replies to the commands and scripts that only read.
    pub(crate) read_reply_bytes: usize,
}

/// The origin of a transaction. The leader declines a forwarded one that needs the client's node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum CommandOrigin {
    #[default]
    Client,
    Follower,
    /// It has conflicted on the follower, so `PUBLISH` and large reads may run on the leader.
    FollowerAfterConflict,
}

/// One of the transactions that together remove a large range of elements.
pub(crate) struct RemovalBatch {
    pub(crate) elements_left: u64,
    /// Whether the command must be repeated.
    pub(crate) is_incomplete: bool,
    /// The start and stop indexes for the next batch, if the command takes indexes. A negative
    /// index stays negative, so that it still counts from the end. Two concurrent commands that
    /// each trim a list to its last N elements therefore still leave N elements.
    pub(crate) indexes: Option<[i64; 2]>,
}

/// The context in which a command runs.
pub(crate) struct CommandContext<'a> {
    pub(crate) node: &'a RespNode,
    pub(crate) table: &'static CommandTable,
    pub(crate) client: &'a mut Arc<ClientSettings>,
    pub(crate) view: &'a mut TransactionView,
    pub(crate) state: &'a mut RunState,
    pub(crate) deadline: &'a Deadline,
}

impl CommandContext<'_> {
    /// Returns the client's settings for modification.
    pub(crate) fn settings_mut(&mut self) -> &mut ClientSettings {
        Arc::make_mut(self.client)
    }

    /// Converts a key name to a key in the client's database. This also checks the deadline,
    /// because every loop over keys calls it.
    pub(crate) fn key(&self, name: &[u8]) -> Result<Key, CommandError> {
        self.check_deadline()?;

        // If the name is stored unchanged, reuse the key that the view has already built.
        let is_verbatim = self.client.database.number() == 0 && name.is_ascii();
        match self.view.next_key(name) {
            Some(key) if is_verbatim => Ok(key),
            _ => self.client.database.key(name),
        }
    }

    /// A long Redis name is shortened to form its key. This makes the commit store the original
    /// name too, if the transaction writes that key.
    pub(crate) fn keep_name(
        &mut self,
        database: DatabaseNumber,
        name: &[u8],
    ) -> Result<(), CommandError> {
        if let Some(name) = database.name_for_write(name) {
            self.view.keep_name(name)?;
        }
        Ok(())
    }

    /// Returns the store clock in milliseconds since the Unix epoch.
    pub(crate) const fn now_ms(&self) -> i64 {
        self.view.now().as_micros() / 1_000
    }

    pub(crate) fn check_deadline(&self) -> Result<(), CommandError> {
        self.deadline.check()
    }

    /// Charges memory to the reply budget. A command calls this while it builds a reply that may be
    /// large.
    pub(crate) fn charge(&mut self, bytes: usize) -> Result<(), CommandError> {
        self.state.meter.add(&self.node.reply_budget, bytes)
    }

    /// Runs `step` atomically, undoing its changes if it fails.
    pub(crate) fn atomically<T, E>(
        &mut self,
        step: impl FnOnce(&mut CommandContext<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let Self { node, table, client, view, state, deadline } = self;
        view.atomically(|view| {
            step(&mut CommandContext { node, table, client, view, state, deadline })
        })
    }

    /// Runs a command atomically.
    pub(crate) fn call(&mut self, spec: &CommandSpec, arguments: &[Bytes]) -> CommandResult {
        // The flush commands have the flag `NodeLocal`, so they always reach `check_flush`.
        if spec.has(CommandFlag::NodeLocal) || spec.has(CommandFlag::Publishes) {
            self.claim_node(spec)?;
            spec.check_flush(self.client)?;
        }

        // A write may create its keys, so the originals of shortened names must be stored too.
        if spec.writes() && !spec.has(CommandFlag::Deletes) {
            let database = self.client.database;
            spec.key_names(arguments).try_for_each(|name| self.keep_name(database, name))?;
        }

        let may_add = spec.may_add(arguments);
        if spec.has(CommandFlag::Hash) {
            // The view may not see the write until the hash leaves the cache.
            if spec.writes() {
                self.count_write(spec, may_add);
            }
            return (spec.handler)(self, arguments);
        }

        // Write back the cached hashes before `atomically` takes its savepoint. Otherwise a failure
        // of this command would also undo the changes that earlier commands made to those hashes.
        self.write_hashes_for(spec, arguments)?;

        let writes_before = self.view.write_count();
        let result = self.atomically(|context| (spec.handler)(context, arguments));
        if self.view.write_count() > writes_before {
            self.count_write(spec, may_add);
        }
        result
    }

    /// Records that a command uses the state of this node. Fails if the transaction has been
    /// forwarded and the command needs the node of its client. The leader then declines the
    /// transaction, and the follower must run the transaction itself.
    fn claim_node(&mut self, spec: &CommandSpec) -> Result<(), CommandError> {
        match self.state.origin {
            CommandOrigin::Client => self.state.uses_node = true,
            CommandOrigin::FollowerAfterConflict if spec.has(CommandFlag::Publishes) => {}
            CommandOrigin::Follower | CommandOrigin::FollowerAfterConflict => {
                self.state.needs_origin = true;
                return Err(ViewError::Interrupted.into());
            }
        }
        Ok(())
    }

    #[inline]
    fn count_write(&mut self, spec: &CommandSpec, may_add: bool) {
        if spec.writes() {
            self.state.writes += 1;
        }
        self.state.has_added |= may_add;
    }

    /// Writes back the cached hashes that a command can see or overwrite.
    fn write_hashes_for(
        &mut self,
        spec: &CommandSpec,
        arguments: &[Bytes],
    ) -> Result<(), CommandError> {
        let hashes = &mut self.state.hashes;
        let database = self.client.database;

        if hashes.is_empty() || spec.has(CommandFlag::IgnoresValue) {
            return Ok(());
        }

        match spec.kind {
            CommandKind::Script => hashes.write_all(self.view),
            CommandKind::CrossDb | CommandKind::Flush => hashes.evict_all(self.view),
            _ => spec
                .key_names(arguments)
                .filter_map(|name| database.key(name).ok())
                .try_for_each(|key| hashes.evict(self.view, &key)),
        }
    }
}
