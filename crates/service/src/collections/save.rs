//! Chooses the form in which a changed collection is stored, and writes it. The value under its key
//! is its *head*, which either holds the elements (*inline*) or names a tree of them (*paged*).
//!
//! A hash with field TTLs also needs a *reminder*, a hidden entry that tells a background task when
//! to remove expired fields. `head.reminder` is in one of three states:
//!
//! - `Unused`: The collection does not use field TTLs.
//! - `Written(time)`: A reminder has been written, and no field expires before `time`. The reminder
//!   is *pending* while that time is far enough in the future for a command to rely on it.
//! - `Missing`: No reminder is known to cover the earliest deadline. Saving replaces this state.

use bytes::Bytes;
use kvstore_storage::RejectionReason;
use kvstore_types::{CollectionKind, MediaType};

use super::{collection::Collection, reminder_state::ReminderState, reminders::write_reminder};
use crate::{
    ServiceError, TransactionValue, TransactionView, ViewError, limits::INLINE_HEAD_BYTES_MAX,
};

/// The value that the key of a changed collection gets.
pub(super) enum SavedForm {
    /// No element remains, so the key is deleted.
    Nothing,
    Head(Bytes),
    /// A small hash no longer has field TTLs, so it becomes a JSON object again.
    Document(Bytes),
}

impl Collection {
    /// Writes the head if the collection has changed. Deletes the key if no element remains, unless
    /// it is a stream.
    pub fn save(mut self, view: &mut TransactionView) -> Result<(), ViewError> {
        if !self.is_changed {
            return Ok(());
        }

        match self.saved_form(view)? {
            SavedForm::Nothing => view.delete(&self.key),
            SavedForm::Head(bytes) => {
                // Cache the positions of the inline elements for the transaction's next command.
                view.parts.split_heads.insert(&bytes, &self.head);
                self.put(view, bytes, self.kind.media_type())
            }
            SavedForm::Document(bytes) => self.put(view, bytes, MediaType::json()),
        }
    }

    /// Writes the head of a paged collection as it is, without the checks of [`Self::save`].
    pub(super) fn write_head(&self, view: &mut TransactionView) -> Result<(), ViewError> {
        self.put(view, self.head.encode(self.kind), self.kind.media_type())
    }

    /// Writes the parts that the collection still needs, and returns the value for its key.
    #[inline]
    pub(super) fn saved_form(
        &mut self,
        view: &mut TransactionView,
    ) -> Result<SavedForm, ViewError> {
        if self.is_empty() && self.kind != CollectionKind::Stream {
            return Ok(SavedForm::Nothing);
        }
        if !self.exists && !view.supports_collections() {
            return Err(ServiceError::from(RejectionReason::UpgradeIncomplete).into());
        }

        if self.uses_field_ttls()
            && let Some(form) = self.update_field_ttl_state(view)?
        {
            return Ok(form);
        }

        // A stream with consumer groups is always paged.
        if self.head.groups.is_some() {
            self.make_paged(view)?;
        }

        let mut bytes = self.head.encode(self.kind);
        let has_inline_elements = self.head.paged().is_none() && !self.is_empty();
        if has_inline_elements && !self.fits_inline(view, bytes.len()) {
            self.make_paged(view)?;
            bytes = self.head.encode(self.kind);
        }
        Ok(SavedForm::Head(bytes))
    }

    /// Returns whether this is a hash whose fields have all expired but are still stored.
    #[inline]
    pub(super) fn has_only_expired_fields(
        &self,
        view: &mut TransactionView,
    ) -> Result<bool, ViewError> {
        Ok(self.uses_field_ttls() && self.ranks_to_reclaim(view)? == (0..self.len()))
    }

    /// Updates the reminder of a hash. Returns the hash's form if it no longer needs a head.
    fn update_field_ttl_state(
        &mut self,
        view: &mut TransactionView,
    ) -> Result<Option<SavedForm>, ViewError> {
        if self.has_only_expired_fields(view)? {
            return Ok(Some(SavedForm::Nothing));
        }

        self.update_reminder(view)?;
        if self.uses_field_ttls() || self.head.paged().is_some() {
            return Ok(None);
        }

        // Without field TTLs, a hash cannot be inline. It becomes a JSON object, or it becomes
        // paged if that object would be too large for a value.
        match self.document(view)? {
            Some(document) => Ok(Some(SavedForm::Document(document))),
            None => {
                self.make_paged(view)?;
                Ok(None)
            }
        }
    }

    /// Makes sure that a changed hash has a reminder if it needs one.
    ///
    /// A hash without field TTLs keeps its state until its reminder is due. `HSET` followed by
    /// `HEXPIRE` would otherwise convert the hash twice and leave another reminder behind each time.
    fn update_reminder(&mut self, view: &mut TransactionView) -> Result<(), ViewError> {
        // A pending reminder is due no later than any field, so no other reminder is needed.
        if self.head.reminder.pending(view.now()).is_some() {
            return Ok(());
        }

        let Some(earliest) = self.earliest_deadline(view)? else {
            self.head.reminder = ReminderState::Unused;
            return Ok(());
        };

        // If the written reminder is for the earliest deadline and that deadline has passed, the
        // background task has not removed the field yet. That reminder therefore still exists.
        let has_due_reminder = self.head.reminder == ReminderState::Written(earliest)
            && earliest.has_passed(view.now());
        if !has_due_reminder {
            write_reminder(view, &self.key, earliest)?;
            self.head.reminder = ReminderState::Written(earliest);
        }
        Ok(())
    }

    /// Returns whether an inline head of this size may be stored.
    #[inline]
    fn fits_inline(&self, view: &TransactionView, head_bytes: usize) -> bool {
        // A collection with a single element, such as a job's result, has a higher inline limit so
        // that it does not need a tree.
        let limit =
            if self.len() == 1 { INLINE_HEAD_BYTES_MAX } else { view.collections().inline_bytes() };
        head_bytes <= limit && view.check_value_size(head_bytes).is_ok()
    }

    #[inline]
    fn put(
        &self,
        view: &mut TransactionView,
        bytes: Bytes,
        media_type: MediaType,
    ) -> Result<(), ViewError> {
        view.put(&self.key, TransactionValue { bytes, media_type: Some(media_type), ttl: self.ttl })
    }
}
