//! Reads a hash without the fields that have expired but are still stored. The result then depends
//! on the time as well as on the revision, so a client must not cache it.

use kvstore_structures::{Collection, TransactionView, ViewError};
use kvstore_types::{CollectionKind, Consistency, Entry, Header, Key, Projection};

use super::{VisibleEntry, as_document, is_hash_head, listing::FieldTtlListing};

#[derive(Clone)]
pub(super) struct LiveRead {
    pub(super) key: Key,
    pub(super) projection: Projection,
    pub(super) form: FieldTtlListing,
    /// A stale read does not confirm an expiry, so it
    /// never needs a commit.
    pub(super) consistency: Consistency,
}

impl LiveRead {
    /// Returns `None` if the key is missing, or holds a hash whose fields have all expired.
    pub(super) fn run(
        &self,
        view: &mut TransactionView,
    ) -> Result<Option<VisibleEntry>, ViewError> {
        // The read loads the entry into the view, where `stored_entry` finds it with its header.
        view.get(&self.key, Projection::Full)?;
        let Some(entry) = view.stored_entry(&self.key).cloned() else { return Ok(None) };
        if !is_hash_head(&entry) {
            return Ok(Some(VisibleEntry::complete(self.project(entry))));
        }

        let mut hash = Collection::open(view, self.key.clone(), CollectionKind::Hash)?;
        let expired = match self.consistency {
            Consistency::Linearizable => hash.expired_ranks(view)?,
            Consistency::Stale => hash.expiry().unconfirmed_ranks(view)?,
        };
        if expired == (0..hash.len()) {
            return Ok(None);
        }
        let omits_fields = !expired.is_empty();

        let is_listed_as_head =
            self.form == FieldTtlListing::Head && hash.next_field_expiry(view)?.is_some();
        if !is_listed_as_head {
            // The head has the size of the whole object, so a header needs no fields.
            if self.projection == Projection::Header && !omits_fields {
                let size = hash.document_size(view)?;
                let entry = match size {
                    Some(size) => as_document(entry, size as u64),
                    None => entry,
                };
                return Ok(Some(VisibleEntry::complete(self.project(entry))));
            }

            if let Some(document) = hash.document_without(view, expired.clone())? {
                let size = document.len() as u64;
                let entry = as_document(Entry { value: Some(document), ..entry }, size);
                return Ok(Some(VisibleEntry { entry: self.project(entry), omits_fields }));
            }
        }

        // An inline head contains the fields. This copy of it is never saved.
        let mut head = entry;
        if omits_fields && hash.paged_bytes().is_none() {
            hash.remove_expired(view, expired)?;
            let bytes = hash.encode_head();
            let header = Header { value_len: bytes.len() as u64, ..head.header };
            head = Entry { header, value: Some(bytes), ..head };
        }

        let entry = if is_listed_as_head { head } else { self.project(head) };
        Ok(Some(VisibleEntry { entry, omits_fields }))
    }

    fn project(&self, entry: Entry) -> Entry {
        match self.projection {
            Projection::Full => entry,
            Projection::Header => Entry { value: None, ..entry },
        }
    }
}
