//! Calls a command's handler atomically, and records what it has written.
//!
//! Hash commands keep parsed hashes in a cache, which can be newer than the transaction's *view*
//! (its reads and uncommitted writes). Those hashes are written back before any other command sees
//! them.

use bytes::Bytes;
use kvstore_service::ViewError;

use crate::{
    error::CommandError,
    handler::{
        command::{CommandContext, CommandResult, CommandSpec},
        properties::{CommandFlag, CommandKind},
        run_state::CommandOrigin,
    },
};

impl CommandContext<'_> {
    /// Runs a command atomically.
    pub(crate) fn call(&mut self, spec: &CommandSpec, arguments: &[Bytes]) -> CommandResult {
        let result = self.call_handler(spec, arguments);

        // A client can also cache an error such as `WRONGTYPE`.
        if self.client.tracking.is_some() && matches!(result, Ok(_) | Err(CommandError::Text(_))) {
            self.track_reads(spec, arguments)?;
        }
        result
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
            // A transaction that has conflicted on its follower may publish on the leader.
            CommandOrigin::FollowerAfterConflict if spec.has(CommandFlag::Publishes) => {}
            CommandOrigin::Follower | CommandOrigin::FollowerAfterConflict => {
                self.state.needs_origin = true;
                return Err(ViewError::Interrupted.into());
            }
        }
        Ok(())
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
            _ if spec.reads_undeclared_keys(arguments) => hashes.evict_all(self.view),
            _ => spec
                .key_names(arguments)
                .filter_map(|name| database.key(name).ok())
                .try_for_each(|key| hashes.evict(self.view, &key)),
        }
    }

    #[inline]
    fn count_write(&mut self, spec: &CommandSpec, may_add: bool) {
        if spec.writes() {
            self.state.writes += 1;
        }
        self.state.has_added |= may_add;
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
