//! Finds the commands at the start of a pipeline that can be admitted and executed together.
//!
//! A group can mix reads, writes, scripts, `MULTI` blocks and invalid commands. Any other command,
//! such as `WATCH`, a listing or a blocking command, forms a separate group.

use kvstore_service::ResourceDemand;
use kvstore_types::limits::ITEM_OVERHEAD_BYTES;

use crate::{
    connection::state::{GroupNeeds, RespConnection, RespRequest},
    handler::{
        command::CommandSpec,
        properties::{CommandFlag, CommandKind, ConnectionAction},
    },
    limits::{ARGUMENT_BYTES, GROUP_KEYS_MAX},
};

#[derive(Default)]
pub(crate) struct CommandGroup {
    pub(crate) len: usize,
    /// The number of commands that count toward the rate limit.
    pub(crate) metered: usize,
    /// The index in the command table of the first command that uses the store.
    pub(crate) first_use_of_store: Option<usize>,
    /// The number of commands up to the last `EXEC`. Commands that are queued later outlive the group.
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

impl CommandGroup {
    pub(crate) const fn demand(&self) -> ResourceDemand {
        let bytes = match self.first_use_of_store {
            None => return ResourceDemand::Control,
            Some(_) if self.written_keys > 1 => self.written_keys * ITEM_OVERHEAD_BYTES,
            Some(_) if self.arguments > GROUP_KEYS_MAX => self.arguments * ARGUMENT_BYTES,
            Some(_) => 0,
        };
        ResourceDemand::Entries { bytes: bytes as u64 }
    }

    fn add_running(&mut self, request: &RespRequest<'_>, spec: &CommandSpec, keys: usize) {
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
    /// Returns the next group, which has at least one command and at most `metered_max` that count
    /// toward the rate limit.
    pub(crate) fn next_group(
        &self,
        requests: &[RespRequest<'_>],
        metered_max: usize,
    ) -> CommandGroup {
        use ConnectionAction::{Discard, Exec, Multi, Unwatch};
        let (mut group, mut block) =
            (CommandGroup::default(), self.queue.as_ref().map(|queue| queue.needs));
        let mut watched = self.watched.as_ref().map_or(0, |watched| watched.keys.len());
        for request in requests {
            let (Ok(spec), arguments) = (request.checked_spec(), request.argument_ranges.len())
            else {
                // Even an invalid `EXEC` ends its block.
                block.take_if(|_| request.action() == Some(Exec));
                group.len += 1;
                continue;
            };
            let is_queued = block.is_some() && spec.is_queued();
            let needs = match spec.options.action {
                _ if is_queued => {
                    block.get_or_insert_default().add_queued(spec, arguments);
                    GroupNeeds::default()
                }
                Some(Exec) if let Some(block) = block.take() => {
                    GroupNeeds { keys: block.keys + std::mem::take(&mut watched), ..block }
                }
                Some(action @ (Multi | Discard | Exec | Unwatch)) => {
                    block = (action == Multi).then(|| block.unwrap_or_default());
                    GroupNeeds::default()
                }
                // The reply to a subscriber's `PING` must follow the messages before it.
                Some(_) if self.subscriptions.is_some() => GroupNeeds { keys: 0, own_group: true },
                _ => GroupNeeds { keys: spec.keys_max(arguments), own_group: !spec.is_groupable() },
            };
            let metered = group.metered
                + usize::from(!spec.has(CommandFlag::Unmetered) && !spec.has(CommandFlag::NoAuth));
            if group.len > 0
                && (needs.own_group
                    || group.keys + needs.keys > GROUP_KEYS_MAX
                    || metered > metered_max)
            {
                break;
            }
            (group.len, group.metered) = (group.len + 1, metered);
            if !is_queued {
                group.add_running(request, spec, needs.keys);
            }
            if needs.own_group || group.keys > GROUP_KEYS_MAX {
                break;
            }
        }
        group
    }
}
