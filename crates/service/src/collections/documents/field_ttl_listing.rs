//! Lists a hash for a client that wants to see field TTLs, which a document cannot show. A hash in
//! which a field has a TTL is listed as its head. Any other hash is listed as its document.

use kvstore_structures::{HeadBody, HeadExpiry, ServiceError};
use kvstore_types::{CollectionKind, Consistency, Entry, Projection};

use super::{VisibleEntry, decode_hash_head, listing::FieldTtlListing, live_read::LiveRead};
use crate::Service;

/// What a head shows about the TTLs of its fields.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TtlPresence {
    Absent,
    Present,
    /// The fields are stored in a separate tree, and some have recently had TTLs.
    Possible,
}

impl Service {
    /// Returns the entry to list for a hash, or `None` if it no longer exists. A head is returned
    /// with its value, whatever the projection.
    pub(super) async fn document_unless_field_ttls(
        &self,
        listed: Entry,
        projection: Projection,
        consistency: Consistency,
    ) -> Result<Option<VisibleEntry>, ServiceError> {
        // The decision needs the head's value, which a listing of headers does not include.
        let Some(head) = self.with_value(listed, consistency).await? else { return Ok(None) };
        let key = head.key.clone();
        let read = LiveRead { key, projection, form: FieldTtlListing::Head, consistency };
        if self.head_expiry(&head) != HeadExpiry::NoField {
            return self.read_live(head, read).await;
        }

        let entry = match (TtlPresence::of(&head), projection) {
            (TtlPresence::Absent, Projection::Header) => Some(self.without_value(head)),
            (TtlPresence::Absent, Projection::Full) => {
                self.document_if_unchanged(head, projection, consistency).await?
            }
            // A listing of headers does not read the tree, so it assumes that a TTL exists.
            (TtlPresence::Present, _) | (TtlPresence::Possible, Projection::Header) => Some(head),
            (TtlPresence::Possible, Projection::Full) => None,
        };

        // Either the tree has to be checked for TTLs, or the hash has changed since it was listed.
        match entry {
            Some(entry) => Ok(Some(VisibleEntry::complete(entry))),
            None => self.read_current(read).await,
        }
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
