//! Hides a hash whose fields have all expired. Such a hash stays stored until it is
//! [reclaimed](crate::collections::field_ttls), and counts as missing until then.
//!
//! [`TransactionView::get`] still returns it, because the commands on its fields and the background
//! tasks must see what is stored.

use kvstore_types::{CollectionKind, Key, Projection};

use crate::{
    Collection, ViewError,
    formats::head::expiry::HeadExpiry,
    view::{TransactionView, slots::ReadDependency},
};

impl TransactionView {
    /// Returns those of some listed hashes whose fields have all expired. Like the listing itself,
    /// this does not confirm the expiry.
    ///
    /// # Errors
    /// See [`Self::get`].
    pub fn expired_among_listed(&mut self, hashes: &[Key]) -> Result<Vec<Key>, ViewError> {
        let now = self.now();
        let mut expiries = Vec::with_capacity(hashes.len());
        self.visit_listed_values(hashes, |head| {
            expiries.push(head.map_or(HeadExpiry::NoField, |head| HeadExpiry::of_value(head, now)));
            Ok::<_, ViewError>(())
        })?;

        let mut expired = Vec::new();
        for (key, expiry) in hashes.iter().zip(expiries) {
            let is_expired = if expiry == HeadExpiry::Unknown || self.has_pending_write(key) {
                self.expired_hash(key)?.is_some()
            } else {
                expiry == HeadExpiry::AllFields
            };
            if is_expired {
                expired.push(key.clone());
            }
        }
        Ok(expired)
    }

    /// Returns whether a key holds a hash whose fields have all expired, for a reply. It checks no
    /// permission.
    #[cold]
    pub(crate) fn is_expired_hash(&mut self, key: &Key) -> Result<bool, ViewError> {
        let Some(hash) = self.expired_hash(key)? else { return Ok(false) };
        // Counting the fields confirms their expiry.
        Ok(hash.field_count(self)? == 0)
    }

    fn expired_hash(&mut self, key: &Key) -> Result<Option<Collection>, ViewError> {
        // Writes to a hash that has live fields must not conflict with a check of its existence.
        let Some(head) = self.read_value(key, Projection::Full, ReadDependency::Presence)? else {
            return Ok(None);
        };
        if !HeadExpiry::of_value(&head, self.now()).may_cover_all_fields() {
            return Ok(None);
        }

        self.read_value(key, Projection::Full, ReadDependency::Revision)?;
        let hash = Collection::of_head(self, key.clone(), CollectionKind::Hash, &head)?;
        Ok(hash.has_only_expired_fields(self)?.then_some(hash))
    }
}
