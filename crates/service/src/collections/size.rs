//! Measures stored collections without opening them for a command.

use std::sync::Arc;

use bytes::Bytes;
use kvstore_types::{CollectionKind, Consistency, Entry, Key, Projection};

use super::{collection::Collection, groups::size::GroupsSize, head::CollectionHead};
use crate::{Caller, Service, ServiceError, TransactionView, ViewError};

/// The amount of data in a collection, which does not depend on how it is stored.
pub(crate) struct CollectionSize {
    pub(crate) length: u64,
    pub(crate) bytes: u64,
    pub(crate) is_paged: bool,
    /// The last ID of a stream that has consumer groups.
    pub(crate) grouped_last_id: Option<u128>,
}

impl CollectionSize {
    pub(crate) fn of_entry(entry: &Entry) -> Option<Self> {
        Self::of_head(CollectionKind::of(entry.media_type.as_ref())?, entry.value.as_ref()?)
    }

    pub(crate) fn of_head(kind: CollectionKind, head: &[u8]) -> Option<Self> {
        let head = CollectionHead::decode(kind, &Bytes::copy_from_slice(head)).ok()?;
        Some(Self {
            length: head.len(),
            bytes: head.body.element_bytes(kind)?,
            is_paged: head.paged().is_some(),
            grouped_last_id: head.groups.map(|_| head.last_key),
        })
    }
}

impl Service {
    /// Returns the length of a collection from a stale read, or `None` if the key holds no
    /// collection or cannot be read. It checks no permissions.
    pub async fn collection_length(&self, key: &Key) -> Option<u64> {
        let entry = self.store.read(key, Projection::Full, Consistency::Stale).await.ok()??;
        let kind = CollectionKind::of(entry.media_type.as_ref())?;
        CollectionHead::decode(kind, &entry.value?).ok().map(|head| head.len())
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
