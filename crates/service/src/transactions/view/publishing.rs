//! Publishes messages from a transaction, and keeps its other writes from publishing any.

use bytes::Bytes;
use kvstore_storage::StoreError;
use kvstore_types::Key;

use super::TransactionView;
use crate::{
    Channel, Permission, TransactionValue, ViewError, change_feed::messages, limits::MESSAGES_MAX,
};

impl TransactionView {
    /// Publishes a message when the transaction commits.
    pub fn publish(&mut self, channel: &Channel, payload: Bytes) -> Result<(), ViewError> {
        self.caller.check_key(Permission::Write, channel.permission_key())?;
        let key = channel.message_key(self.messages).filter(|_| self.messages < MESSAGES_MAX);
        self.messages += 1;
        self.needs_own_commit |= key.is_none();
        let reserved =
            |bytes| Some(TransactionValue { bytes, media_type: None, ttl: messages::ttl() });
        let payload = self.admit(payload)?;
        if let Some((name_key, name)) = channel.name_entry() {
            let name = self.reserve_if_large(name)?;
            self.change(&name_key, reserved(name))?;
        }
        self.change(&key.ok_or(ViewError::TooManyKeys)?, reserved(payload))
    }

    /// Writes an ordinary key, and makes sure that the write publishes no message.
    pub(super) fn store_key(
        &mut self,
        key: &Key,
        content: TransactionValue,
    ) -> Result<(), ViewError> {
        let has_feed = || {
            !matches!(self.resources.store.check_change_feed(), Err(StoreError::NotSupported(_)))
        };
        if let Some(marker) = messages::silence_marker_for(key).filter(|_| has_feed()) {
            let value = TransactionValue { ttl: messages::ttl(), ..TransactionValue::default() };
            self.change(&marker, Some(value))?;
        }
        self.change(key, Some(content))
    }
}
