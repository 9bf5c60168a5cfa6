//! Reports the keys that a command has read to the tracking table, together with the time for which
//! a client may cache the reply.

use bytes::Bytes;
use kvstore_structures::Collection;
use kvstore_types::{CollectionKind, Key, Projection};

use crate::{
    error::CommandError,
    handler::{
        command::{CommandContext, CommandSpec},
        side_effects::SideEffect,
    },
    node::tracking::table::{KeyRead, Validity},
};

impl CommandContext<'_> {
    /// Tracks the keys of a command that has run, if its client may cache the reply.
    #[cold]
    pub(super) fn track_reads(
        &mut self,
        spec: &CommandSpec,
        arguments: &[Bytes],
    ) -> Result<(), CommandError> {
        let Some(id) = self.client.id_for_tracked_reads() else { return Ok(()) };
        if !spec.is_cacheable() {
            return Ok(());
        }

        for name in spec.key_names(arguments) {
            self.check_deadline()?;
            let Ok(key) = self.client.database.key(name) else { continue };
            if self.view.caller().may_read(&key) {
                // A client does not know that its entry depends on the keys of a `SORT_RO` pattern.
                let validity = if spec.reads_undeclared_keys(arguments) {
                    Validity::Unknown
                } else {
                    self.validity_of_read(&key)?
                };
                let revision = self.view.stored_revision(&key);
                let read = KeyRead { key, name: name.clone(), revision, validity };
                self.cause(SideEffect::TrackRead(id, read))?;
            }
        }
        Ok(())
    }

    fn validity_of_read(&mut self, key: &Key) -> Result<Validity, CommandError> {
        // A later command can restore the stored state, and the commit then reports no change.
        if self.view.has_pending_write(key) {
            return Ok(Validity::Unknown);
        }
        let Some(value) = self.view.get(key, Projection::Header)? else {
            return Ok(Validity::Forever);
        };

        let key_deadline = value.ttl.map(|ttl| ttl.expires_at(self.view.now()));
        let kind = CollectionKind::of(value.media_type.as_ref());
        // The last field's deadline changes the reply of any command, because it ends the key.
        let field_deadline = if kind == Some(CollectionKind::Hash) {
            let hash = Collection::open(self.view, key.clone(), CollectionKind::Hash)?;
            hash.next_field_expiry(self.view)?
        } else {
            None
        };

        let deadline = key_deadline.into_iter().chain(field_deadline).min();
        Ok(deadline.map_or(Validity::Forever, Validity::Until))
    }
}
