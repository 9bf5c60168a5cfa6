//! Reads many keys whose names a command learns only while it runs, as `SORT` does from a pattern.

use kvstore_storage::{StoreError, reserve_for_entry};
use kvstore_types::{Entry, Key};

use super::{TransactionView, ViewError, validation::can_read_at_once};
use crate::{Permission, ServiceError};

impl TransactionView {
    /// Reads up to `READ_KEYS_MAX` keys in one round trip, for later calls of [`Self::get`]. A
    /// read without locks must call this before it uses undeclared keys.
    ///
    /// If such a read has too many keys to validate them, it is repeated on a snapshot. It does not
    /// start there, because taking a snapshot makes the embedded store write back its cache.
    ///
    /// # Errors
    /// Fails like [`Self::get`] and [`Self::require_thread`].
    pub fn load_undeclared(&mut self, keys: &[Key]) -> Result<(), ViewError> {
        for key in keys {
            self.caller().check_key(Permission::Read, key)?;
        }
        self.require_thread()?;

        let mut unread: Vec<Key> = keys.iter().filter(|key| self.is_unread(key)).cloned().collect();
        unread.sort_unstable();
        unread.dedup();
        if unread.is_empty() {
            return Ok(());
        }

        let is_validated_by_reading = !self.current.is_transaction() && !self.reader.has_snapshot();
        if is_validated_by_reading
            && !can_read_at_once(&self.reader, self.slots.len() + unread.len())
        {
            self.validation.require_repetition();
            return Err(ViewError::Interrupted);
        }
        self.validation.record_undeclared_reads();

        // Values that are too large to be read together are read one at a time by `get`.
        let Some(read) = self.reader.read_together(&unread)? else { return Ok(()) };

        // Each entry gets a reservation of its own instead of that of the read.
        drop(read.reservation);
        unread.iter().zip(read.value).try_for_each(|(key, entry)| self.add_undeclared(key, entry))
    }

    fn add_undeclared(&mut self, key: &Key, entry: Option<Entry>) -> Result<(), ViewError> {
        let reserved = entry.map(|entry| reserve_for_entry(self.limits.budget(), entry));
        let entry = reserved.transpose().map_err(StoreError::from).map_err(ServiceError::from)?;
        self.limits.charge_slot(
            &self.slots,
            key,
            entry.as_ref().and_then(|entry| entry.value.as_ref()),
        )?;

        self.slot(key)?;
        self.insert(key, entry);
        Ok(())
    }

    /// An entry from a discarded run counts as read, because `get` takes it from there.
    fn is_unread(&self, key: &Key) -> bool {
        let has_slot =
            self.slots.find(key).is_some_and(|slot| slot.is_written() || slot.was_read());
        !has_slot && self.reader.known_entry(key).is_none()
    }
}
