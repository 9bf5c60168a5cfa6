//! Keeps a view correct if its result depends on the store clock, even if that has been wrong.

use kvstore_storage::{ConfirmedTime, limits::CLOCK_TOLERANCE_MICROS};
use kvstore_types::{Key, Timestamp};

use super::TransactionView;
use crate::{TransactionValue, ViewError};

impl TransactionView {
    /// Returns those of the deadlines up to [`Self::now`] that have passed for good.
    pub(crate) fn confirmed_time(&self) -> ConfirmedTime {
        self.resources.store.confirmed_time().up_to(self.now)
    }

    /// Deletes a key that appears to be missing, if a correction of the clock could bring it back.
    pub fn delete_if_hidden(&mut self, key: &Key) -> Result<(), ViewError> {
        if self.resources.store.skipped_time().is_some() { self.delete(key) } else { Ok(()) }
    }

    /// Declares that the client has asked for a stale read. A cluster node serves such a read from
    /// its own data, even without a quorum, so the read must not need a commit.
    pub fn allow_stale_result(&mut self) {
        self.is_local_read = self.resources.store.cluster().is_some();
    }

    /// Makes the commit rewrite a key that was read, so that every transaction that has read the key
    /// earlier conflicts. The value does not change, so this needs no permission and no free space.
    ///
    /// A read without locks cannot commit. It counts as inconsistent, and is repeated as a
    /// transaction in the end. If the store accepts no writes, the commit only validates the reads.
    pub(crate) fn fence_earlier_writes(&mut self, key: &Key) -> Result<(), ViewError> {
        if self.is_local_read {
            return Ok(());
        }
        if !self.is_transaction() {
            if !self.torn.contains(key) {
                self.torn.push(key.clone());
            }
            return Ok(());
        }

        // The job must wait for the commit even if it writes nothing itself.
        self.usage.may_see_others = true;

        let (_, slot) = self.slot(key)?;
        let Some(entry) = slot.entry() else { return Ok(()) };
        if !slot.change.is_unchanged() {
            return Ok(());
        }
        let same_value = TransactionValue::from_entry(entry);

        let own_writes = self.usage.writes;
        self.store_key(key, same_value)?;
        self.usage.writes = own_writes;
        Ok(())
    }

    /// Moves the view's time up to that of a write that it has seen, unless that write has a
    /// timestamp from a clock that was wrong.
    pub(super) fn advance_time(&mut self, written_at: Timestamp) {
        if written_at > self.now && !self.is_from_before_clock_correction(written_at) {
            self.now = written_at;
        }
    }

    /// Returns whether a timestamp is so far ahead that the store clock must have been moved back
    /// since. That follows only if the store orders the timestamps of all keys.
    fn is_from_before_clock_correction(&self, written_at: Timestamp) -> bool {
        let store = &self.resources.store;
        if !store.capabilities().store_wide_order {
            return false;
        }

        let Some(now) = store.time() else { return false };
        written_at.as_micros().saturating_sub(now.as_micros()) > CLOCK_TOLERANCE_MICROS
    }
}
