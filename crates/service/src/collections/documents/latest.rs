//! The latest states of hashes that change faster than the change feed can read them. `watched.rs`
//! delivers such a state when the feed reaches the change that wrote it.

use std::collections::HashMap;

use bytes::Bytes;
use kvstore_types::{Entry, FeedQuery, Key, limits::PAGE_BYTES_MAX};

use crate::Service;

/// The hashes as JSON objects.
#[derive(Default)]
pub(in crate::collections) struct LatestDocuments(HashMap<Key, Entry>);

impl LatestDocuments {
    /// Reads hashes until they fill a page that already has `page_bytes`. A hash that cannot be read
    /// is left out.
    pub(in crate::collections) async fn read(
        service: &Service,
        query: &FeedQuery,
        keys: Vec<Key>,
        mut page_bytes: usize,
    ) -> Self {
        let mut documents = HashMap::new();
        for key in keys {
            if page_bytes >= PAGE_BYTES_MAX {
                break;
            }
            if let Some(entry) = Box::pin(service.latest_document(&key, query.projection)).await {
                page_bytes += entry.value.as_ref().map_or(0, Bytes::len);
                documents.insert(key, entry);
            }
        }
        Self(documents)
    }

    pub(in crate::collections) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the latest state of a hash, if it has been read and `change` has written it.
    pub(in crate::collections) fn written_by(&self, change: &Entry) -> Option<&Entry> {
        let latest = self.0.get(&change.key)?;
        (latest.header.revision == change.header.revision).then_some(latest)
    }
}
