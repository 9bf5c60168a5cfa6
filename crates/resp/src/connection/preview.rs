//! Predicts how a connection's state changes as it works through a pipeline, without executing
//! anything. `runs.rs` uses this to decide which commands can be executed together, as one *run*.

use crate::{
    connection::{
        request::RespRequest,
        state::{RespConnection, RunNeeds},
    },
    handler::{command::CommandSpec, properties::ConnectionAction},
};

/// The state that a connection will have after the commands that have been examined so far.
pub(super) struct ConnectionPreview {
    /// The requirements of the open `MULTI` block.
    block: Option<RunNeeds>,
    watched_keys: usize,
    is_subscriber: bool,
}

impl ConnectionPreview {
    pub(super) fn of(connection: &RespConnection<'_>) -> Self {
        Self {
            block: connection.queue.as_ref().map(|queue| queue.needs),
            watched_keys: connection.watched.as_ref().map_or(0, |watched| watched.keys.len()),
            is_subscriber: connection.subscriptions.is_some(),
        }
    }

    /// Returns whether a command would be queued in a `MULTI` block instead of being executed.
    pub(super) const fn would_queue(&self, spec: &CommandSpec) -> bool {
        self.block.is_some() && spec.is_queued()
    }

    /// Moves past an invalid command. Even an invalid `EXEC` ends its block.
    pub(super) fn skip_invalid(&mut self, request: &RespRequest<'_>) {
        if request.action() == Some(ConnectionAction::Exec) {
            self.block = None;
        }
    }

    /// Moves past a command, and returns the requirements that it places on its run. A command that
    /// is queued in a `MULTI` block requires nothing yet. Its requirements collect in `block`, and
    /// `EXEC` returns their total together with the watched keys, which `EXEC` must check.
    #[inline]
    pub(super) fn advance(&mut self, spec: &CommandSpec, arguments: usize) -> RunNeeds {
        use ConnectionAction::{Discard, Exec, Multi, Unwatch};
        if let Some(block) = &mut self.block
            && spec.is_queued()
        {
            block.add_queued(spec, arguments);
            return RunNeeds::default();
        }

        match spec.options.action {
            Some(Multi) => {
                self.block.get_or_insert_default();
                RunNeeds::default()
            }
            Some(Exec) => {
                let Some(block) = self.block.take() else { return RunNeeds::default() };
                let watched_keys = std::mem::take(&mut self.watched_keys);
                RunNeeds { keys: block.keys + watched_keys, ..block }
            }
            // `DISCARD` ends the block. `UNWATCH` gets here only outside a block.
            Some(Discard | Unwatch) => {
                self.block = None;
                RunNeeds::default()
            }
            // The reply to a subscriber's `PING` must follow the messages before it.
            Some(_) if self.is_subscriber => RunNeeds { keys: 0, is_separate_run: true },
            _ => {
                RunNeeds { keys: spec.keys_max(arguments), is_separate_run: !spec.can_share_run() }
            }
        }
    }
}
