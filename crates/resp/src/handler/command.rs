//! Calls the handler of a command. A [`CommandSpec`] is a row of the command table, and its handler
//! runs in a [`CommandContext`]. The handlers themselves are in `commands/`.

use std::sync::Arc;

use bytes::Bytes;
use kvstore_service::ReadRequirement;
use kvstore_structures::{TransactionView, ViewError};
use kvstore_types::Key;

use crate::{
    data::{databases::DatabaseNumber, deadline::Deadline},
    error::{CommandError, hold_exceeded_limits},
    handler::{
        properties::{CommandFlag, CommandKind, CommandOptions, KeyPositions},
        run_state::RunState,
        side_effects::SideEffect,
        table::CommandTable,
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
    /// Runs a command atomically, and records what it has read and written.
    pub(crate) fn call(&mut self, spec: &CommandSpec, arguments: &[Bytes]) -> CommandResult {
        let result = if self.view.may_guess() {
            self.call_on_guesses(spec, arguments)
        } else {
            self.call_handler(spec, arguments)
        };

        // A client can also cache an error such as `WRONGTYPE`.
        if self.client.tracking.is_some() && matches!(result, Ok(_) | Err(CommandError::Text(_))) {
            self.track_reads(spec, arguments)?;
        }
        result
    }

    /// Runs a command, and postpones the log messages about the limits that it exceeds.
    #[inline(never)]
    fn call_on_guesses(&mut self, spec: &CommandSpec, arguments: &[Bytes]) -> CommandResult {
        let (result, limits) = hold_exceeded_limits(|| self.call_handler(spec, arguments));
        for limit in limits {
            self.cause(SideEffect::LogLimit(limit))?;
        }
        result
    }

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

    /// A long Redis name is shortened to form its key. This makes the commit store the original
    /// name too, if the transaction writes that key.
    pub(crate) fn keep_name(
        &mut self,
        database: DatabaseNumber,
        name: &[u8],
    ) -> Result<(), CommandError> {
        if let Some(name) = database.long_name(name) {
            self.view.keep_name(name)?;
        }
        Ok(())
    }

    /// Applies an effect outside the view, or postpones it if this run may be discarded.
    pub(crate) fn cause(&mut self, effect: SideEffect) -> Result<(), CommandError> {
        if !self.view.may_guess() {
            effect.apply(self.node);
        } else if !self.state.postponed.try_add(effect) {
            return Err(self.view.cut_run_short().into());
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

    /// Counts memory against the node's reply budget, and fails if that budget is exhausted. A
    /// command calls this while it builds a reply that may be large.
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

    #[inline(always)]
    fn call_handler(&mut self, spec: &CommandSpec, arguments: &[Bytes]) -> CommandResult {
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

        let may_add = may_add_data(spec, arguments);
        if spec.has(CommandFlag::Hash) {
            if spec.writes() {
                self.count_write(spec, may_add);
            }
            return (spec.handler)(self, arguments);
        }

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
        let is_claimed = self.state.node_use.try_claim(spec.has(CommandFlag::Publishes));
        if is_claimed { Ok(()) } else { Err(ViewError::Interrupted.into()) }
    }

    #[inline]
    fn count_write(&mut self, spec: &CommandSpec, may_add: bool) {
        if spec.writes() {
            self.state.effects.count_write();
        }
        if may_add {
            self.state.effects.record_addition();
        }
    }
}

/// Returns whether a call can do more than remove data. A script is judged by the commands that it
/// calls.
#[inline]
fn may_add_data(spec: &CommandSpec, arguments: &[Bytes]) -> bool {
    let only_removes = match spec.options.only_removes {
        Some(only_removes) => only_removes(arguments),
        None => spec.has(CommandFlag::OnlyRemoves),
    };
    !only_removes && spec.kind != CommandKind::Script
}
