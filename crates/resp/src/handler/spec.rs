//! Classifies a command by its row in the command table. The connection and the executor use these
//! properties to decide how to run it.

use bytes::Bytes;
use kvstore_service::{Permission, ServiceError};

use crate::{
    error::CommandError,
    handler::{
        arguments::arity_allows,
        command::CommandSpec,
        properties::{CommandFlag, CommandKind, ConnectionAction, KeyPositions},
    },
    limits::RUN_KEYS_MAX,
    node::client::ClientSettings,
};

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

    /// Returns whether a call reads keys beyond those of `key_names`. This excludes scripts, whose
    /// commands are not known in advance.
    pub(crate) fn reads_undeclared_keys(&self, arguments: &[Bytes]) -> bool {
        self.options.reads_undeclared.is_some_and(|reads_undeclared| reads_undeclared(arguments))
    }

    /// Returns whether the command only reads keys, so that a client may cache its reply.
    pub(crate) fn is_cacheable(&self) -> bool {
        use CommandKind::{Blocking, Get, Read};
        matches!(self.kind, Get | Read | Blocking) && !self.writes()
    }

    /// Returns whether the command may be slow or use keys that are not known in advance. This is
    /// unrelated to `CommandKind::Blocking`, the kind of commands such as `BLPOP`.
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

    /// Returns whether a call with this number of arguments, including the command name, deletes more
    /// keys than a run can have.
    pub(crate) const fn deletes_in_bulk(&self, arguments: usize) -> bool {
        self.has(CommandFlag::Deletes) && arguments > RUN_KEYS_MAX + 1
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

    /// Returns whether the command counts as using the store, which makes it subject to load
    /// shedding.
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
}
