//! The types that describe a command and the context in which it runs. The commands themselves are
//! implemented in `commands/`.
//!
//! A `CommandSpec` is a row of the command table. Its handler runs in a `CommandContext`, whose
//! *view* holds the transaction's reads and its uncommitted writes.

use std::sync::Arc;

use bytes::Bytes;
use foldhash::HashMap;
use kvstore_service::{ReadRequirement, TransactionView};
use kvstore_types::Key;

use crate::{
    data::{databases::DatabaseNumber, deadline::Deadline},
    error::CommandError,
    handler::{
        properties::{CommandKind, CommandOptions, KeyPositions},
        run_state::RunState,
    },
    node::{client::ClientSettings, state::RespNode},
    protocol::reply::Reply,
};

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
    /// One bit for each `CommandFlag`.
    pub(crate) flags: u32,
    pub(crate) handler: CommandHandler,
    pub(crate) options: CommandOptions,
}

/// The command table, indexed by name.
pub(crate) struct CommandTable {
    pub(crate) specs: &'static [CommandSpec],
    /// The index in `specs` of each name, which is packed into a number with its length.
    pub(super) indexes: HashMap<(u128, usize), usize>,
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
}
