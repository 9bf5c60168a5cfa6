//! The types that describe a command and the context in which it runs. The commands themselves are
//! implemented in `commands/`.

use std::sync::Arc;

use bytes::Bytes;
use foldhash::HashMap;
use kvstore_service::{ReadRequirement, TransactionView};
use kvstore_types::Key;

use crate::{
    data::{databases::DatabaseNumber, hash_cache::HashCache},
    error::{CommandError, NOT_INTEGER},
    handler::{deadline::Deadline, memory_meter::MemoryMeter},
    node::{channels::CountedReceivers, client::ClientSettings, state::RespNode},
    protocol::{numbers::integer, reply::Reply},
};

/// Copying this many bytes counts as one step, the unit in which [`CommandCall::steps`] estimates
/// the cost of a command.
const STEP_BYTES: usize = 256;

pub(crate) type CommandResult = Result<Reply, CommandError>;

/// Runs a command with its arguments, which exclude the command name. A handler may be retried, so
/// it must not modify anything but its context.
pub(crate) type CommandHandler = fn(&mut CommandContext<'_>, &[Bytes]) -> CommandResult;

/// Determines how a command is executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommandKind {
    /// Accesses no keys and may be called from a script.
    Plain,
    /// Concerns the connection or the server.
    Session,
    /// `GET`, which has a dedicated fast path.
    Get,
    /// Reads its keys.
    Read,
    /// Writes its keys.
    Write,
    /// Writes its keys, possibly in another database.
    CrossDb,
    /// Waits for elements, unless it is part of a transaction. The handler makes one attempt.
    Blocking,
    /// May list keys.
    Listing,
    /// `FLUSHDB` and `FLUSHALL`.
    Flush,
    /// Compiles or runs a script.
    Script,
    /// Changes how the connection processes commands. The connection handles it instead of a
    /// handler.
    Mode,
}

/// Specifies which arguments of a command are keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyPositions {
    None,
    First,
    /// The argument after a subcommand.
    Second,
    FirstTwo,
    All,
    /// Alternating keys and values.
    Pairs,
    /// The second argument is the number of keys that follow it.
    Counted,
    /// The first argument is the number of keys that follow it.
    CountedFirst,
    /// All arguments except the timeout at the end.
    AllButLast,
    /// The first half of the arguments after `STREAMS`.
    Streams,
}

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
    pub(crate) handler: CommandHandler,
}

impl CommandSpec {
    /// Returns whether the command accepts this number of arguments, including its name.
    pub(crate) fn accepts(&self, arguments: usize) -> bool {
        arity_allows(self.arity, arguments)
    }

    pub(crate) fn writes(&self) -> bool {
        matches!(self.kind, CommandKind::Write | CommandKind::CrossDb | CommandKind::Flush)
            || (self.kind == CommandKind::Blocking && self.keys != KeyPositions::Streams)
    }

    /// Returns whether the transaction may need a blocking thread. That is the case if this
    /// command, or a later one in the same transaction, may use keys that are not known in advance.
    pub(crate) fn may_block(&self) -> bool {
        matches!(
            self.kind,
            CommandKind::CrossDb | CommandKind::Listing | CommandKind::Flush | CommandKind::Script
        ) || self.name == "select"
    }

    /// Returns whether this is a hash command. Hash commands operate on the hash cache.
    pub(crate) fn is_hash_command(&self) -> bool {
        self.keys == KeyPositions::First && self.name.starts_with('h')
    }

    /// Returns whether the command only depends on the existence, type or TTL of its keys.
    fn ignores_value(&self) -> bool {
        matches!(self.name, "exists" | "touch" | "type" | "ttl" | "pttl" | "persist")
            || self.name.contains("expire")
    }

    /// Returns whether the command may need more than the head of a paged collection.
    pub(crate) fn reads_elements(&self) -> bool {
        !self.ignores_value()
            && !matches!(self.name, "llen" | "scard" | "zcard" | "xlen" | "hlen" | "memory")
    }

    /// Returns whether the command parses its values, which takes time if they are large.
    pub(crate) fn parses_values(&self) -> bool {
        self.kind != CommandKind::Get
            && self.read_requirement == ReadRequirement::Value
            && !matches!(self.name, "mget" | "strlen" | "getrange" | "substr" | "type")
    }

    /// Returns whether the command removes a range of elements, which it can do in batches.
    pub(crate) fn removes_range(&self) -> bool {
        matches!(self.name, "ltrim" | "xtrim") || self.name.starts_with("zremrange")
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

    pub(crate) fn key_names<'a>(
        &self,
        arguments: &'a [Bytes],
    ) -> impl Iterator<Item = &'a Bytes> + use<'a> {
        let counted = |index: usize| {
            arguments
                .get(index)
                .and_then(|count| usize::try_from(integer(count)?).ok())
                .unwrap_or(0)
        };
        let (skipped, step, count) = match self.keys {
            KeyPositions::None => (0, 1, 0),
            KeyPositions::First => (0, 1, 1),
            KeyPositions::Second => (1, 1, 1),
            KeyPositions::FirstTwo => (0, 1, 2),
            KeyPositions::All => (0, 1, usize::MAX),
            KeyPositions::Pairs => (0, 2, usize::MAX),
            KeyPositions::Counted => (2, 1, counted(1)),
            KeyPositions::CountedFirst => (1, 1, counted(0)),
            KeyPositions::AllButLast => (0, 1, arguments.len().saturating_sub(1)),
            KeyPositions::Streams => {
                let at = arguments.iter().position(|word| word.eq_ignore_ascii_case(b"streams"));
                at.map_or((0, 1, 0), |at| (at + 1, 1, (arguments.len() - at - 1) / 2))
            }
        };
        arguments.iter().skip(skipped).step_by(step).take(count)
    }
}

/// A command with its arguments.
#[derive(Debug, Clone)]
pub(crate) struct CommandCall {
    pub(crate) spec: &'static CommandSpec,
    pub(crate) arguments: Vec<Bytes>,
}

impl CommandCall {
    /// Estimates the cost of the call in steps of work.
    pub(crate) fn steps(&self) -> usize {
        let bytes: usize = self.arguments.iter().map(Bytes::len).sum();
        let extra = match (self.spec.name, &*self.arguments) {
            // Each byte of the pattern can be compared with each byte of the value.
            ("hscan" | "sscan" | "zscan", _) => bytes,
            ("srandmember", [_, count]) => {
                integer(count).map_or(0, |count| count.unsigned_abs().min(u32::MAX.into()) as usize)
            }
            ("setrange", [_, offset, _]) => {
                integer(offset).and_then(|offset| u32::try_from(offset).ok()).unwrap_or(0) as usize
                    / STEP_BYTES
            }
            _ => 0,
        };
        1 + self.arguments.len() / 4 + bytes / STEP_BYTES + extra
    }

    /// Returns the keys of the call. Invalid keys are skipped here and rejected by the handler.
    pub(crate) fn keys(
        &self,
        database: DatabaseNumber,
    ) -> impl Iterator<Item = (Key, ReadRequirement)> {
        let returns_value =
            || self.arguments.iter().skip(2).any(|option| option.eq_ignore_ascii_case(b"get"));
        let need = if self.spec.name == "set" && !returns_value() {
            ReadRequirement::Header
        } else {
            self.spec.read_requirement
        };
        self.spec
            .key_names(&self.arguments)
            .filter_map(move |name| Some((database.key(name).ok()?, need)))
    }
}

/// The command table, indexed by name.
pub(crate) struct CommandTable {
    pub(crate) specs: &'static [CommandSpec],
    indexes: HashMap<&'static [u8], usize>,
}

impl CommandTable {
    pub(crate) fn new(specs: &'static [CommandSpec]) -> Self {
        Self {
            specs,
            indexes: specs
                .iter()
                .enumerate()
                .map(|(index, spec)| (spec.name.as_bytes(), index))
                .collect(),
        }
    }

    /// Looks up a command and returns its index in the table and its specification.
    pub(crate) fn find(&self, name: &[u8]) -> Option<(usize, &'static CommandSpec)> {
        let index = match name {
            b"GET" | b"get" => 0,
            b"SET" | b"set" => 1,
            _ => {
                let mut buffer = [0; 16];
                let lowered = buffer.get_mut(..name.len())?;
                lowered.copy_from_slice(name);
                lowered.make_ascii_lowercase();
                *self.indexes.get(&*lowered)?
            }
        };
        Some((index, self.specs.get(index)?))
    }
}

/// The state that the commands of one transaction or one group of reads share, in addition to their
/// `TransactionView`.
#[derive(Default)]
pub(crate) struct GroupState {
    pub(crate) hashes: HashCache,
    /// The memory used by the replies so far.
    pub(crate) meter: MemoryMeter,
    pub(crate) counted: CountedReceivers,
    /// Set if the command removes a range that is too large for one transaction.
    pub(crate) removal: Option<RemovalBatch>,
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
    pub(crate) state: &'a mut GroupState,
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
        self.client.database.key(name)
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
        if spec.is_hash_command() {
            return (spec.handler)(self, arguments);
        }
        // Write back the cached hashes before `atomically` takes its savepoint. Otherwise a failure
        // of this command would also undo the changes that earlier commands made to those hashes.
        self.write_hashes_for(spec, arguments)?;
        self.atomically(|context| (spec.handler)(context, arguments))
    }

    /// Writes back the cached hashes that a command can see or overwrite.
    fn write_hashes_for(
        &mut self,
        spec: &CommandSpec,
        arguments: &[Bytes],
    ) -> Result<(), CommandError> {
        let (hashes, database) = (&mut self.state.hashes, self.client.database);
        match spec.kind {
            _ if hashes.is_empty() || spec.ignores_value() => Ok(()),
            CommandKind::Script => hashes.write_all(self.view),
            CommandKind::CrossDb | CommandKind::Flush => hashes.evict_all(self.view),
            _ => spec
                .key_names(arguments)
                .filter_map(|name| database.key(name).ok())
                .try_for_each(|key| hashes.evict(self.view, &key)),
        }
    }
}

/// Returns whether `arity` allows this number of arguments, including the command name.
pub(crate) const fn arity_allows(arity: i8, argument_count: usize) -> bool {
    let minimum = arity.unsigned_abs() as usize;
    argument_count == minimum || (arity < 0 && argument_count > minimum)
}

/// Returns an option or subcommand name in lowercase. The result is truncated to a length that no
/// valid name reaches.
pub(crate) fn keyword(argument: &[u8]) -> String {
    argument.iter().take(32).map(|byte| char::from(byte.to_ascii_lowercase())).collect()
}

pub(crate) fn parse_integer(argument: &[u8]) -> Result<i64, CommandError> {
    integer(argument).ok_or(NOT_INTEGER)
}

/// Splits off the first `N` arguments, whose presence the arity guarantees.
pub(crate) fn split<const N: usize>(
    arguments: &[Bytes],
) -> Result<(&[Bytes; N], &[Bytes]), CommandError> {
    arguments.split_first_chunk().ok_or(crate::error::SYNTAX)
}
