//! Finds the commands at the start of a pipeline that can be admitted and executed together. Such
//! commands are called a *run*.
//!
//! A run can mix reads, writes, scripts, `MULTI` blocks and invalid commands. Any other command,
//! such as `WATCH`, a listing or a blocking command, forms a separate run.

use kvstore_service::ResourceDemand;
use kvstore_types::limits::ITEM_OVERHEAD_BYTES;

use crate::{
    connection::state::{RespConnection, RespRequest, RunNeeds},
    handler::{
        command::CommandSpec,
        properties::{CommandFlag, CommandKind, ConnectionAction},
    },
    limits::{ARGUMENT_BYTES, RUN_KEYS_MAX},
};

#[derive(Default)]
pub(crate) struct CommandRun {
    pub(crate) len: usize,
    /// The number of commands that count toward the rate limit.
    pub(crate) metered: usize,
    /// The index in the command table of the first command that uses the store.
    pub(crate) first_use_of_store: Option<usize>,
    /// The number of commands up to the last `EXEC`. Commands that are queued later outlive the
    /// run.
    pub(crate) through_last_exec: usize,
    pub(crate) gets: usize,
    pub(crate) puts: usize,
    /// An upper bound on the number of keys.
    keys: usize,
    /// The number of those keys that write commands name.
    written_keys: usize,
    /// The number of arguments of the commands that may write.
    arguments: usize,
}

impl CommandRun {
    pub(crate) const fn demand(&self) -> ResourceDemand {
        let bytes = match self.first_use_of_store {
            None => return ResourceDemand::Control,
            Some(_) if self.written_keys > 1 => self.written_keys * ITEM_OVERHEAD_BYTES,
            Some(_) if self.arguments > RUN_KEYS_MAX => self.arguments * ARGUMENT_BYTES,
            Some(_) => 0,
        };
        ResourceDemand::Entries { bytes: bytes as u64 }
    }

    fn add_executed(&mut self, request: &RespRequest<'_>, spec: &CommandSpec, keys: usize) {
        self.keys += keys;
        self.gets += usize::from(spec.kind == CommandKind::Get);
        self.puts += usize::from(spec.options.puts.is_some());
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
        use ConnectionAction::{Discard, Exec, Multi, Unwatch};
        let (mut run, mut block) =
            (CommandRun::default(), self.queue.as_ref().map(|queue| queue.needs));
        let mut watched = self.watched.as_ref().map_or(0, |watched| watched.keys.len());
        for request in requests {
            let (Ok(spec), arguments) = (request.checked_spec(), request.argument_ranges.len())
            else {
                // Even an invalid `EXEC` ends its block.
                block.take_if(|_| request.action() == Some(Exec));
                run.len += 1;
                continue;
            };
            let is_queued = block.is_some() && spec.is_queued();
            let needs = match spec.options.action {
                _ if is_queued => {
                    block.get_or_insert_default().add_queued(spec, arguments);
                    RunNeeds::default()
                }
                Some(Exec) if let Some(block) = block.take() => {
                    RunNeeds { keys: block.keys + std::mem::take(&mut watched), ..block }
                }
                Some(action @ (Multi | Discard | Exec | Unwatch)) => {
                    block = (action == Multi).then(|| block.unwrap_or_default());
                    RunNeeds::default()
                }
                // The reply to a subscriber's `PING` must follow the messages before it.
                Some(_) if self.subscriptions.is_some() => {
                    RunNeeds { keys: 0, is_separate_run: true }
                }
                _ => RunNeeds {
                    keys: spec.keys_max(arguments),
                    is_separate_run: !spec.can_share_run(),
                },
            };
            let metered = run.metered
                + usize::from(!spec.has(CommandFlag::Unmetered) && !spec.has(CommandFlag::NoAuth));
            if run.len > 0
                && (needs.is_separate_run
                    || run.keys + needs.keys > RUN_KEYS_MAX
                    || metered > metered_max)
            {
                break;
            }
            (run.len, run.metered) = (run.len + 1, metered);
            if !is_queued {
                run.add_executed(request, spec, needs.keys);
            }

            if needs.is_separate_run || run.keys > RUN_KEYS_MAX {
                break;
            }
        }

        run
    }
}
