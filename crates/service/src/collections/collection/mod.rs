//! Defines `Collection`, which gives a transaction access to a list, set, sorted set, stream or
//! hash. This file opens it. `collection_reads.rs` and `collection_edits.rs` work on its elements,
//! and `save.rs` stores it.
//!
//! The value under a collection's key is its *head*. An *inline* collection has its elements in the
//! head, while the head of a *paged* one names a tree of hidden entries. The tree's *owner record*
//! holds the key of the head, so that the garbage collector can delete a tree that no head names
//! anymore. A hash with field TTLs also has a hidden *reminder*, which schedules the removal of
//! expired fields.

pub(super) mod copy;
pub(super) mod edits;
pub(super) mod field_prefetch;
pub(super) mod fields;
pub(super) mod hash_json;
pub(super) mod member_filter;
pub(super) mod member_ranks;
pub(super) mod members;
pub(super) mod ranks;
pub(super) mod save;
pub(super) mod stream;

use bytes::Bytes;
use kvstore_storage::{RejectionReason, StoreError};
use kvstore_types::{CollectionKind, Key, Projection, Ttl};

use super::{
    head::{CollectionHead, PagedHead, is_paged_head, reminder_state::ReminderState},
    paged::PagedElements,
    part_keys::TreeId,
};
use crate::{Permission, ServiceError, TransactionValue, TransactionView, ViewError};

/// A collection that a transaction has opened. A missing key is an empty collection.
///
/// Changes must be completed with [`Self::save`]. If any step fails, the caller must roll back the
/// view to a savepoint from before the first change. Ranges of ranks must be within the length.
#[derive(Debug)]
pub struct Collection {
    pub(super) key: Key,
    pub(super) kind: CollectionKind,
    pub(super) head: CollectionHead,
    pub(super) ttl: Option<Ttl>,
    pub(super) exists: bool,
    pub(super) is_changed: bool,
}

impl Collection {
    /// Opens a collection for reading.
    ///
    /// # Errors
    /// Fails with [`ViewError::WrongType`] if the key holds anything else.
    pub fn open(
        view: &mut TransactionView,
        key: Key,
        kind: CollectionKind,
    ) -> Result<Self, ViewError> {
        let Some(value) = view.get(&key, Projection::Full)? else {
            return Ok(Self::empty(key, kind, None));
        };
        if CollectionKind::of(value.media_type.as_ref()) != Some(kind) {
            return Err(ViewError::WrongType);
        }

        let head = decode_head(view, &key, kind, &value.bytes)?;
        Ok(Self { key, kind, head, ttl: value.ttl, exists: true, is_changed: false })
    }

    /// Opens a collection for a command that needs the write permission even if it changes nothing.
    ///
    /// # Errors
    /// See [`Self::open`].
    pub fn open_for_write(
        view: &mut TransactionView,
        key: Key,
        kind: CollectionKind,
    ) -> Result<Self, ViewError> {
        view.caller().check_key(Permission::Write, &key)?;
        let collection = Self::open(view, key, kind)?;
        if !collection.has_only_expired_fields(view)? {
            return Ok(collection);
        }

        // The hash counts as missing, so a new field must not inherit the key's TTL.
        if collection.has_only_deletable_fields(view)? {
            view.delete(&collection.key)?;
            return Ok(Self::empty_with_field_ttls(collection.key, None));
        }
        Ok(Self { ttl: None, ..collection })
    }

    /// Starts a collection that replaces the key's value when it is saved.
    #[must_use]
    pub const fn empty(key: Key, kind: CollectionKind, ttl: Option<Ttl>) -> Self {
        Self { key, kind, head: CollectionHead::EMPTY, ttl, exists: false, is_changed: false }
    }

    /// Returns the kind of a paged collection if `value` is its head.
    #[must_use]
    pub fn paged_kind(value: &TransactionValue) -> Option<CollectionKind> {
        let kind = CollectionKind::of(value.media_type.as_ref())?;
        is_paged_head(value.media_type.as_ref(), &value.bytes).then_some(kind)
    }

    /// Returns the kind of a collection if hidden entries refer to its key. Such a value can only
    /// get another key through [`Self::transfer_to`] or [`Self::copy_to`].
    #[must_use]
    pub fn kind_bound_to_key(value: &TransactionValue) -> Option<CollectionKind> {
        match CollectionKind::of(value.media_type.as_ref())? {
            CollectionKind::Hash => Some(CollectionKind::Hash),
            _ => Self::paged_kind(value),
        }
    }

    /// Returns the number of elements. For a hash, this includes the expired fields.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.head.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns whether the key existed when the collection was opened.
    #[must_use]
    pub const fn exists(&self) -> bool {
        self.exists
    }

    /// Returns the total size of the elements of a paged collection, or `None` if it is inline.
    #[must_use]
    pub fn paged_bytes(&self) -> Option<u64> {
        self.head.paged().map(|paged| paged.bytes)
    }

    /// Makes the key `to` the owner of the trees, and gives it the reminder of a hash. The caller
    /// must store the same head under that key.
    pub fn transfer_to(&self, view: &mut TransactionView, to: &Key) -> Result<(), ViewError> {
        if let ReminderState::Written(time) = self.head.reminder {
            self.write_reminders(view, to, time)?;
        }
        self.head.trees().try_for_each(|tree| set_owner(view, tree, to))
    }

    pub(super) fn paged<'a>(
        &'a self,
        view: &'a mut TransactionView,
        head: PagedHead,
    ) -> PagedElements<'a> {
        // `leaves_max` is the read-ahead of a scan, which starts at its minimum and then grows.
        PagedElements { view, key: &self.key, kind: self.kind, head, leaves_max: 0 }
    }

    pub(super) fn corruption(&self) -> ViewError {
        let problem = format!("the head of {:?} has an invalid element", self.key);
        ServiceError::from(StoreError::Corrupt(problem)).into()
    }
}

pub(super) fn new_tree(view: &mut TransactionView, owner: &Key) -> Result<TreeId, ViewError> {
    let tree = TreeId::random()
        .map_err(|error| ServiceError::from(RejectionReason::StoreFailed.caused_by(error)))?;
    set_owner(view, tree, owner)?;
    Ok(tree)
}

/// Decodes a head. That includes finding where each inline element is, so a transaction keeps the
/// result in `split_heads` for its later commands.
#[inline]
fn decode_head(
    view: &mut TransactionView,
    key: &Key,
    kind: CollectionKind,
    bytes: &Bytes,
) -> Result<CollectionHead, ViewError> {
    if let Some(elements) = view.split_heads().get(bytes)
        && let Some(head) = CollectionHead::split(kind, bytes, Some(elements))
    {
        return Ok(head);
    }

    let head = CollectionHead::decode(kind, bytes).map_err(|problem| {
        ServiceError::from(StoreError::Corrupt(format!("the head of {key:?}: {problem}")))
    })?;

    if view.is_transaction() {
        view.split_heads().insert(bytes, &head);
    }
    Ok(head)
}

fn set_owner(view: &mut TransactionView, tree: TreeId, key: &Key) -> Result<(), ViewError> {
    view.put_part(&tree.owner_key(), Bytes::copy_from_slice(key.as_bytes()))
}
