//! Chooses the form in which a changed collection is stored, and writes it. The value under its key
//! is its *head*, which either holds the elements (*inline*) or names a tree of them (*paged*).

use bytes::Bytes;
use kvstore_storage::RejectionReason;
use kvstore_types::{CollectionKind, MediaType};

use super::Collection;
use crate::{
    ServiceError, TransactionValue, TransactionView, ViewError, limits::INLINE_HEAD_BYTES_MAX,
};

/// The value that the key of a changed collection gets.
pub(in crate::collections) enum SavedForm {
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
                view.split_heads().insert(&bytes, &self.head);
                self.put(view, bytes, self.kind.media_type())
            }
            SavedForm::Document(bytes) => self.put(view, bytes, MediaType::json()),
        }
    }

    /// Writes the head of a paged collection as it is, without the checks of [`Self::save`].
    pub(in crate::collections) fn write_head(
        &self,
        view: &mut TransactionView,
    ) -> Result<(), ViewError> {
        self.put(view, self.head.encode(self.kind), self.kind.media_type())
    }

    /// Writes the parts that the collection still needs, and returns the value for its key.
    #[inline]
    pub(in crate::collections) fn saved_form(
        &mut self,
        view: &mut TransactionView,
    ) -> Result<SavedForm, ViewError> {
        if self.is_empty() && self.kind != CollectionKind::Stream {
            return Ok(SavedForm::Nothing);
        }
        if !self.exists && !view.supports_collections() {
            return Err(ServiceError::from(RejectionReason::UpgradeIncomplete).into());
        }

        if self.uses_field_ttls() {
            if self.has_only_deletable_fields(view)? {
                return Ok(SavedForm::Nothing);
            }
            self.update_reminder(view)?;

            // If that has ended its use of field TTLs, a hash cannot stay inline. It becomes a JSON
            // object, or it becomes paged if that object would be too large for a value.
            if !self.uses_field_ttls() && self.head.paged().is_none() {
                match self.document(view)? {
                    Some(document) => return Ok(SavedForm::Document(document)),
                    None => self.make_paged(view)?,
                }
            }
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
