//! Reads the JSON object (*document*) of a hash that may change during the read. The value under
//! such a hash's key is only a *head*, from which the document is assembled (`documents.rs`).
//!
//! If the head has changed, these functions read the hash's current state from a snapshot. They
//! return `None` if the key no longer exists.

use std::sync::Arc;

use kvstore_types::{CollectionKind, Consistency, Entry, Key, Projection};

use super::{as_document, is_hash_head};
use crate::{
    Caller, Service, ServiceError, TransactionView, ViewError,
    collections::collection::Collection,
    limits::{DOCUMENT_ATTEMPTS_MAX, UNLIMITED_RETRIES},
};

impl Service {
    /// Returns the document of `head`, or the key's current entry if the hash has changed.
    pub(crate) async fn document_of(
        &self,
        head: Entry,
        projection: Projection,
        consistency: Consistency,
    ) -> Result<Option<Entry>, ServiceError> {
        let key = head.key.clone();
        if let Some(entry) = self.document_if_unchanged(head, projection, consistency).await? {
            return Ok(Some(entry));
        }

        self.current_document(&key, projection, consistency, UNLIMITED_RETRIES).await
    }

    /// Returns the current entry of a hash that keeps changing. Without snapshots, it gives up
    /// after a few conflicts, so that it cannot delay a watcher's other changes for long. It also
    /// returns `None` after any error.
    pub(crate) async fn latest_document(&self, key: &Key, projection: Projection) -> Option<Entry> {
        let retries = DOCUMENT_ATTEMPTS_MAX as u32;
        self.current_document(key, projection, Consistency::Linearizable, retries).await.ok()?
    }

    async fn current_document(
        &self,
        key: &Key,
        projection: Projection,
        consistency: Consistency,
        retries: u32,
    ) -> Result<Option<Entry>, ServiceError> {
        if projection == Projection::Header {
            // Even a header needs the stored value, because the head records the document's size.
            let entry = self.store.read(key, Projection::Full, consistency).await?;
            return Ok(entry.map(|entry| self.without_value(entry)));
        }

        let caller = Arc::clone(Caller::unrestricted());
        let keys = vec![key.clone()];
        let key = key.clone();
        let read = self.read_snapshot(caller, keys, retries, move |view| read_document(view, &key));
        // The outer error comes from `read_snapshot`, and the inner error from the closure.
        Ok(read.await??)
    }

    /// Removes an entry's value. A hash gets the size and the media type of its JSON object.
    pub(in crate::collections) fn without_value(&self, entry: Entry) -> Entry {
        match self.document_size(&entry) {
            Some(size) => as_document(Entry { value: None, ..entry }, size),
            None => Entry { value: None, ..entry },
        }
    }
}

/// Reads a key, and assembles its value if it is a paged hash that is small enough.
pub(in crate::collections) fn read_document(
    view: &mut TransactionView,
    key: &Key,
) -> Result<Option<Entry>, ViewError> {
    // The read loads the entry into the view, where `stored_entry` finds it with its header.
    view.get(key, Projection::Full)?;
    let Some(entry) = view.stored_entry(key).cloned() else { return Ok(None) };

    if is_hash_head(&entry)
        && let Some(document) =
            Collection::open(view, key.clone(), CollectionKind::Hash)?.document(view)?
    {
        let size = document.len() as u64;
        return Ok(Some(as_document(Entry { value: Some(document), ..entry }, size)));
    }
    Ok(Some(entry))
}
