//! Reads the size of a stored collection for a report.

use std::sync::Arc;

use kvstore_structures::{
    Caller, Collection, CollectionHead, GroupsSize, ServiceError, TransactionView, ViewError,
};
use kvstore_types::{CollectionKind, Consistency, Entry, Key, Projection};

use crate::Service;

impl Service {
    /// Returns the length of a collection from a stale read, or `None` if the key holds no
    /// collection or cannot be read. It checks no permissions.
    pub async fn collection_length(&self, key: &Key) -> Option<u64> {
        let entry = self.store.read(key, Projection::Full, Consistency::Stale).await.ok()??;
        let kind = CollectionKind::of(entry.media_type.as_ref())?;
        CollectionHead::decode(kind, &entry.value?).ok().map(|head| head.element_count())
    }

    /// Measures the groups of the stream with this head. It checks no permissions.
    pub(crate) async fn groups_size(&self, head: &Entry) -> Result<GroupsSize, ServiceError> {
        let key = head.key.clone();
        let read = move |view: &mut TransactionView| {
            match Collection::open(view, key.clone(), CollectionKind::Stream) {
                // The stream has been replaced since its head was read.
                Err(ViewError::WrongType) => Ok(GroupsSize::default()),
                stream => stream?.groups(view).size(),
            }
        };

        if let Some(size) = self.read_parts_of(head.clone(), read.clone()).await? {
            return Ok(size);
        }

        // The stream has changed since `head` was read, so measure its current state.
        let caller = Arc::clone(Caller::unrestricted());
        Ok(self.read_snapshot(caller, vec![head.key.clone()], u32::MAX, read).await??)
    }
}
