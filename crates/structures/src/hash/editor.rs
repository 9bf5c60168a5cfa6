//! Defines `HashEditor`, with which a command changes the fields of a hash in any form.

use std::borrow::Cow;

use bytes::Bytes;
use kvstore_storage::RejectionReason;

use super::{expiry_in, field_of};
use crate::{
    Collection, FieldExpiry, FieldTtl, MemberUse, ServiceError, TransactionView, ViewError,
    formats::document::{HashDocument, text::FieldText},
};

/// The hash that [`Hash::edit`](super::Hash::edit) has opened.
pub struct HashEditor<'a>(Target<'a>);

enum Target<'a> {
    Document(&'a mut HashDocument),
    Collection(&'a mut Collection, &'a mut TransactionView),
}

impl<'a> HashEditor<'a> {
    pub(super) const fn of_document(document: &'a mut HashDocument) -> Self {
        Self(Target::Document(document))
    }

    pub(super) const fn of_collection(
        hash: &'a mut Collection,
        view: &'a mut TransactionView,
    ) -> Self {
        Self(Target::Collection(hash, view))
    }

    pub fn get(&mut self, field: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ViewError> {
        Ok(match &mut self.0 {
            Target::Document(hash) => hash.get(field).map(FieldText::bytes),
            Target::Collection(hash, view) => {
                hash.field(view, field)?.map(|value| Cow::Owned(value.into()))
            }
        })
    }

    pub fn expiry(&mut self, field: &[u8]) -> Result<FieldExpiry, ViewError> {
        match &mut self.0 {
            Target::Document(hash) => Ok(expiry_in(hash, field)),
            Target::Collection(hash, view) => hash.field_expiry(view, field),
        }
    }

    /// Sets a field and returns whether it is new.
    pub fn set(&mut self, field: &[u8], value: &[u8], ttl: FieldTtl) -> Result<bool, ViewError> {
        match &mut self.0 {
            Target::Document(_) if matches!(ttl, FieldTtl::Until(_)) => Err(ttl_out_of_scope()),
            Target::Document(hash) => Ok(hash.set(field, value)),
            Target::Collection(hash, view) => hash.set_field(view, field, value, ttl),
        }
    }

    /// Stores the result of an increment, which keeps the field's TTL.
    pub fn set_number(&mut self, field: &[u8], number: &str) -> Result<(), ViewError> {
        let Target::Document(hash) = &mut self.0 else {
            return self.set(field, number.as_bytes(), FieldTtl::Keep).map(drop);
        };
        hash.set_number(field, number);
        Ok(())
    }

    /// Changes the TTL of a field, if the field exists.
    pub fn set_ttl(&mut self, field: &[u8], ttl: FieldTtl) -> Result<(), ViewError> {
        match (&mut self.0, ttl) {
            (Target::Document(hash), FieldTtl::Until(_)) if hash.get(field).is_some() => {
                Err(ttl_out_of_scope())
            }
            (Target::Document(_), _) => Ok(()),
            (Target::Collection(hash, view), _) => hash.set_field_ttl(view, field, ttl),
        }
    }

    /// Removes a field and returns whether it existed.
    pub fn remove(&mut self, field: &[u8]) -> Result<bool, ViewError> {
        match &mut self.0 {
            Target::Document(hash) => Ok(hash.remove(field)),
            Target::Collection(hash, view) => hash.remove_field(view, field),
        }
    }

    /// Edits the field that each item starts with, and counts the edits that return `true`. In a large
    /// hash, this reads ahead for the next fields.
    pub fn count_where<const N: usize>(
        &mut self,
        items: &[[Bytes; N]],
        mut edit: impl FnMut(&mut Self, &[Bytes; N]) -> Result<bool, ViewError>,
    ) -> Result<usize, ViewError> {
        let mut count = 0;
        for (index, item) in items.iter().enumerate() {
            if let Target::Collection(hash, view) = &mut self.0 {
                hash.prefetch(view, (items, index), |item| (field_of(item), MemberUse::Edit))?;
            }
            count += usize::from(edit(self, item)?);
        }
        Ok(count)
    }
}

/// Returns the error for a command whose `EditScope` has not announced a TTL.
fn ttl_out_of_scope() -> ViewError {
    let cause = "the hash was not prepared for field TTLs";
    ServiceError::from(RejectionReason::StoreFailed.caused_by(cause)).into()
}
