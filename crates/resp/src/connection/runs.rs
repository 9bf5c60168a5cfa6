//! Finds the commands at the start of a pipeline that can be admitted and executed together. Such
//! commands are called a *run*.
//!
//! A run can mix reads, writes, scripts, `MULTI` blocks and invalid commands. Any other command,
//! such as `WATCH`, a listing or a blocking command, forms a separate run.

use kvstore_service::ResourceDemand;
use kvstore_types::limits::ITEM_OVERHEAD_BYTES;

use crate::{
    connection::{
        preview::ConnectionPreview,
        request::RespRequest,
        state::{RespConnection, RunNeeds},
    },
    handler::{
        command::CommandSpec,
        properties::{CommandFlag, CommandKind, ConnectionAction},
    },
    limits::{ARGUMENT_BYTES, RUN_KEYS_MAX},
};

#[derive(Clone, Copy, Default)]
pub(crate) struct CommandRun {
    pub(crate) len: usize,
    /// The number of commands that count toward the rate limit.
    pub(crate) metered: usize,
    /// The index in the command table of the first command that uses the store.
    pub(crate) first_use_of_store: Option<usize>,
    /// The number of commands up to and including the run's last `EXEC`, or 0 without one. In
    /// `MULTI, SET, EXEC, MULTI, SET`, it is 3. The second `SET` must stay in memory after this
    /// run, because its `EXEC` belongs to a later run.
    pub(crate) through_last_exec: usize,
    /// The number of `GET` commands.
    pub(crate) gets: usize,
    /// The number of commands that may be unconditional puts.
    pub(crate) puts: usize,
    /// An upper bound on the number of keys.
    keys: usize,
    /// The number of those keys that write commands name.
    written_keys: usize,
    /// The number of arguments of the commands that may write.
    arguments: usize,
}

impl CommandRun {
    /// Returns the resources that admission control must reserve for the run. During an overload,
    /// an `Entries` run can be rejected, but a `Control` run cannot.
    pub(crate) const fn demand(&self) -> ResourceDemand {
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
        if spec.kind == CommandKind::Write {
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

impl RespConnection<'_> {
    /// Returns the next run, which has at least one command and at most `metered_max` that count
    /// toward the rate limit.
    pub(crate) fn next_run(&self, requests: &[RespRequest<'_>], metered_max: usize) -> CommandRun {
        let mut run = CommandRun::default();
        // The preview tracks the state that the connection will have after the commands so far,
        // such as being inside `MULTI`.
        let mut preview = ConnectionPreview::of(self);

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
}

/// Returns whether a command counts toward the rate limit.
const fn is_metered(spec: &CommandSpec) -> bool {
    !spec.has(CommandFlag::Unmetered) && !spec.has(CommandFlag::NoAuth)
}
