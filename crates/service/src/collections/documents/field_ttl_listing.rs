//! Lists a hash for a client that wants to see field TTLs, which a document cannot show. A hash in
//! which a field has a TTL is listed as its head. Any other hash is listed as its document.

use std::sync::Arc;

use kvstore_types::{CollectionKind, Consistency, Entry, Key, Projection};

use super::{decode_hash_head, read_document};
use crate::{
    Caller, Service, ServiceError, TransactionView, ViewError,
    collections::{collection::Collection, head::HeadBody},
    limits::UNLIMITED_RETRIES,
};

/// What a head shows about the TTLs of its fields.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TtlPresence {
    Absent,
    Present,
    /// The fields are stored in a separate tree, and some have recently had TTLs.
    Possible,
}

impl Service {
    /// Returns the entry to list for a hash, or `None` if its key no longer exists. A head is
    /// returned with its value, whatever the projection.
    pub(super) async fn document_unless_field_ttls(
        &self,
        listed: Entry,
        projection: Projection,
        consistency: Consistency,
    ) -> Result<Option<Entry>, ServiceError> {
        match projection {
            Projection::Header => self.header_unless_field_ttls(&listed.key, consistency).await,
            Projection::Full => self.value_unless_field_ttls(listed, consistency).await,
        }
    }

    async fn header_unless_field_ttls(
        &self,
        key: &Key,
        consistency: Consistency,
    ) -> Result<Option<Entry>, ServiceError> {
        // The decision needs the head's value, which a listing of headers does not include.
        let Some(head) = self.store.read(key, Projection::Full, consistency).await? else {
            return Ok(None);
        };

        match TtlPresence::of(&head) {
            TtlPresence::Absent => Ok(Some(self.without_value(head))),
            // A listing of headers does not read the tree, so it assumes that a TTL exists.
            TtlPresence::Present | TtlPresence::Possible => Ok(Some(head)),
        }
    }

    async fn value_unless_field_ttls(
        &self,
        head: Entry,
        consistency: Consistency,
    ) -> Result<Option<Entry>, ServiceError> {
        let key = head.key.clone();
        let field_ttls = TtlPresence::of(&head);
        if field_ttls == TtlPresence::Present {
            return Ok(Some(head));
        }
        if field_ttls == TtlPresence::Absent
            && let Some(document) =
                self.document_if_unchanged(head, Projection::Full, consistency).await?
        {
            return Ok(Some(document));
        }

        // Either the tree has to be checked for TTLs, or the hash has changed since it was listed.
        let caller = Arc::clone(Caller::unrestricted());
        let keys = vec![key.clone()];
        let read = self.read_snapshot(caller, keys, UNLIMITED_RETRIES, move |view| {
            read_document_unless_field_ttls(view, &key)
        });
        // The outer error comes from `read_snapshot`, and the inner error from the closure.
        Ok(read.await??)
    }
}

impl TtlPresence {
    fn of(entry: &Entry) -> Self {
        let Some(head) = decode_hash_head(entry) else { return Self::Absent };
        let HeadBody::Inline(fields) = &head.body else {
            return if head.uses_field_ttls() { Self::Possible } else { Self::Absent };
        };

        // The head contains its fields, and those with TTLs come last. A corrupt head stays a head.
        match fields.get(CollectionKind::Hash, fields.len().saturating_sub(1)) {
            Some(last) if last.deadline().is_none() => Self::Absent,
            _ => Self::Present,
        }
    }
}

/// Returns the head of a hash in which a field has a TTL, and the document of any other hash.
fn read_document_unless_field_ttls(
    view: &mut TransactionView,
    key: &Key,
) -> Result<Option<Entry>, ViewError> {
    let has_deadlines = match Collection::open(view, key.clone(), CollectionKind::Hash) {
        Ok(hash) => hash.expiry().has_deadlines(view)?,
        Err(ViewError::WrongType) => false,
        Err(error) => return Err(error),
    };

    if has_deadlines { Ok(view.stored_entry(key).cloned()) } else { read_document(view, key) }
}
