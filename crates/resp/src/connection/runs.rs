//! Finds the run at the start of a pipeline.
//!
//! A run can mix reads, writes, scripts, `MULTI` blocks and invalid commands. Any other command,
//! such as `WATCH`, a listing or a blocking command, forms a separate run.

use kvstore_service::ResourceDemand;
use kvstore_types::limits::ITEM_OVERHEAD_BYTES;

use super::{multi::MultiState, request::RespRequest, subscriber::Subscriber};
use crate::{
    handler::{
        command::CommandSpec,
        properties::{CommandFlag, CommandKind, ConnectionAction},
    },
    limits::{ARGUMENT_BYTES, RUN_KEYS_MAX},
};

/// The extent of a run, and what it needs from admission control.
#[derive(Clone, Copy, Default)]
pub(super) struct CommandRun {
    pub(super) len: usize,
    /// The number of commands that count toward the rate limit.
    pub(super) metered: usize,
    /// The index in the command table of the first command that uses the store.
    pub(super) first_use_of_store: Option<usize>,
    /// The number of commands up to and including the run's last `EXEC`, or 0 without one. In
    /// `MULTI, SET, EXEC, MULTI, SET`, it is 3. The second `SET` must stay in memory after this
    /// run, because its `EXEC` belongs to a later run.
    pub(super) through_last_exec: usize,
    /// The number of `GET` commands.
    pub(super) gets: usize,
    /// The number of commands that may be unconditional puts.
    pub(super) puts: usize,
    /// An upper bound on the number of keys.
    keys: usize,
    /// The number of those keys that write commands name.
    written_keys: usize,
    /// The number of arguments of the commands that may write.
    arguments: usize,
}

impl CommandRun {
    /// Returns the run at the start of `requests`. It has at least one command and at most
    /// `metered_max` that count toward the rate limit.
    pub(super) fn take(
        mut preview: ConnectionPreview,
        requests: &[RespRequest<'_>],
        metered_max: usize,
    ) -> Self {
        let mut run = Self::default();

        for request in requests {
            let Ok(spec) = request.checked_spec() else {
                preview.skip_invalid(request);
                run.len += 1;
                continue;
            };

            let is_queued = preview.would_queue(spec);
            let needs = preview.advance(spec, request.argument_ranges.len());
            let metered = if is_metered(spec) { run.metered + 1 } else { run.metered };
            let is_first = run.len == 0;
            let fits = run.has_room_for(needs) && metered <= metered_max;
            if !is_first && !fits {
                break;
            }

            run.len += 1;
            run.metered = metered;
            if !is_queued {
                run.add_executed(request, spec, needs.keys);
            }

            // A command that needs its own run or has too many keys only gets here as the first
            // command, which is always accepted. No other command may join that command.
            if needs.is_separate_run || run.keys > RUN_KEYS_MAX {
                break;
            }
        }

        run
    }

    /// Returns the resources that admission control must reserve for the run. During an overload,
    /// an `Entries` run can be rejected, but a `Control` run cannot.
    pub(super) const fn demand(&self) -> ResourceDemand {
        if self.first_use_of_store.is_none() {
            return ResourceDemand::Control;
        }

        // Reserve for the entries of several written keys, or else for the arguments of a very long
        // command. Any other run needs no reservation of its own.
        let bytes = if self.written_keys > 1 {
            self.written_keys * ITEM_OVERHEAD_BYTES
        } else if self.arguments > RUN_KEYS_MAX {
            self.arguments * ARGUMENT_BYTES
        } else {
            0
        };
        ResourceDemand::Entries { bytes: bytes as u64 }
    }

    /// Returns whether a further command can join the run.
    const fn has_room_for(&self, needs: RunNeeds) -> bool {
        !needs.is_separate_run && self.keys + needs.keys <= RUN_KEYS_MAX
    }

    /// Counts a command that is executed in this run, rather than queued.
    fn add_executed(&mut self, request: &RespRequest<'_>, spec: &CommandSpec, keys: usize) {
        self.keys += keys;
        if spec.kind == CommandKind::Get {
            self.gets += 1;
        }
        if spec.options.puts.is_some() {
            self.puts += 1;
        }

        if spec.uses_store() {
            self.first_use_of_store.get_or_insert(request.table_index);
        }
        // A large `DEL` checks its size before it reserves memory (`removals/bulk_delete.rs`).
        if spec.kind == CommandKind::Write && !spec.deletes_in_bulk(request.argument_ranges.len()) {
            self.written_keys += keys;
        }
        if spec.may_write() {
            self.arguments += request.argument_ranges.len();
        }

        if spec.options.action == Some(ConnectionAction::Exec) {
            self.through_last_exec = self.len;
        }
    }
}

/// Returns whether a command counts toward the rate limit.
const fn is_metered(spec: &CommandSpec) -> bool {
    !spec.has(CommandFlag::Unmetered) && !spec.has(CommandFlag::NoAuth)
}

/// The requirements that a command or a `MULTI` block places on its run.
#[derive(Clone, Copy, Default)]
pub(super) struct RunNeeds {
    /// An upper bound on the number of keys.
    keys: usize,
    is_separate_run: bool,
}

impl RunNeeds {
    /// Adds a command to a block. A block with `SELECT` needs a separate run, because the keys of
    /// later commands would depend on whether the block succeeds.
    pub(super) fn add_queued(&mut self, spec: &CommandSpec, arguments: usize) {
        self.keys += spec.keys_max(arguments);
        self.is_separate_run |= !spec.can_share_run() || spec.has(CommandFlag::Selects);
    }
}

/// The state that a connection will have after the commands that have been examined so far.
/// Predicting it lets pipelined `MULTI` blocks share a commit, as when the requests of a web server
/// send their rate limits over one connection.
pub(super) struct ConnectionPreview {
    /// The requirements of the open `MULTI` block.
    block: Option<RunNeeds>,
    watched_keys: usize,
    is_subscriber: bool,
}

impl ConnectionPreview {
    pub(super) fn of(multi: &MultiState, subscriber: &Subscriber) -> Self {
        Self {
            block: multi.block_needs(),
            watched_keys: multi.watched_key_count(),
            is_subscriber: subscriber.is_active(),
        }
    }

    /// Returns whether a command would be queued in a `MULTI` block instead of being executed.
    const fn would_queue(&self, spec: &CommandSpec) -> bool {
        self.block.is_some() && spec.is_queued()
    }

    /// Moves past an invalid command. Even an invalid `EXEC` ends its block.
    fn skip_invalid(&mut self, request: &RespRequest<'_>) {
        if request.action() == Some(ConnectionAction::Exec) {
            self.block = None;
        }
    }

    /// Moves past a command, and returns the requirements that it places on its run. A command that
    /// is queued in a `MULTI` block requires nothing yet. Its requirements collect in `block`, and
    /// `EXEC` returns their total together with the watched keys, which `EXEC` must check.
    #[inline]
    fn advance(&mut self, spec: &CommandSpec, arguments: usize) -> RunNeeds {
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
