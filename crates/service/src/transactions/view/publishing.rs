//! Publishes messages from a transaction, and keeps its other writes from publishing any.

use bytes::Bytes;
use kvstore_storage::StoreError;
use kvstore_types::Key;

use super::{TransactionView, slot::PendingWrite};
use crate::{
    Channel, Permission, TransactionValue, ViewError, change_feed::messages, limits::MESSAGES_MAX,
};

impl TransactionView {
    /// Publishes a message when the transaction commits.
    pub fn publish(&mut self, channel: &Channel, payload: Bytes) -> Result<(), ViewError> {
        self.caller.check_key(Permission::Write, channel.permission_key())?;

        let key =
            if self.messages < MESSAGES_MAX { channel.message_key(self.messages) } else { None };
        self.messages += 1;
        if key.is_none() {
            // Other jobs may have used up the limit, so this one may succeed alone.
            self.needs_own_commit = true;
        }

        let payload = self.admit(payload)?;
        if let Some((name_key, name)) = channel.name_entry() {
            let name = self.reserve_if_large(name)?;
            self.change(&name_key, message_write(name))?;
        }

        // A missing key is reported only here, so an error about the payload takes precedence.
        let key = key.ok_or(ViewError::TooManyKeys)?;
        self.change(&key, message_write(payload))
    }

    /// Writes an ordinary key, and makes sure that the write publishes no message.
    pub(super) fn store_key(
        &mut self,
        key: &Key,
        content: TransactionValue,
    ) -> Result<(), ViewError> {
        if let Some(marker) = messages::silence_marker_for(key)
            && self.has_change_feed()
        {
            self.change(&marker, message_write(Bytes::new()))?;
        }
        self.change(key, PendingWrite::Put(content))
    }

    fn has_change_feed(&self) -> bool {
        !matches!(self.resources.store.check_change_feed(), Err(StoreError::NotSupported(_)))
    }
}

/// Returns the write of an entry that exists only to appear in the change feed.
fn message_write(bytes: Bytes) -> PendingWrite {
    PendingWrite::Put(TransactionValue { bytes, media_type: None, ttl: messages::ttl() })
}
