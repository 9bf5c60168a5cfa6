//! Decides whether a tree is *dead*, which means that no head names it anymore.
//!
//! A dead tree can never be used again, because a write can only copy a tree's ID from a head that
//! still exists.

use std::sync::Arc;

use bytes::Bytes;
use kvstore_storage::StoreError;
use kvstore_structures::{Caller, CollectionHead, ServiceError, part_keys::TreeId};
use kvstore_types::{CollectionKind, Entry, Key, MediaType, Projection};

use crate::{Service, limits::SMALL_TRANSACTION_STEPS};

pub(super) struct OwnerRecord {
    pub(super) entry: Entry,
    tree: TreeId,
    /// `None` if an earlier round has marked the tree as dead.
    pub(super) head_key: Option<Key>,
}

impl OwnerRecord {
    pub(super) fn parse(entry: Entry) -> Result<Self, ServiceError> {
        let tree = tree_of(&entry)?;
        let head_key = match entry.value.as_deref() {
            None => return Err(corrupt(&entry)),
            Some([]) => None,
            Some(bytes) => Some(Key::from_bytes(bytes).map_err(|_| corrupt(&entry))?),
        };
        Ok(Self { entry, tree, head_key })
    }

    /// Applies [`may_name`] to the entry under the head's key. That entry lacks its value only if
    /// the value is far larger than a head that names a tree.
    pub(super) fn may_be_named_by(&self, head: &Entry) -> bool {
        head.value
            .as_ref()
            .is_some_and(|bytes| may_name(self.tree, head.media_type.as_ref(), bytes))
    }
}

impl Service {
    /// Returns whether a tree that its head no longer names may be deleted now. On PostgreSQL, such
    /// a tree is first only marked as dead, and the result is `false` until the next round.
    pub(super) async fn is_dead(&self, owner: &OwnerRecord) -> Result<bool, ServiceError> {
        let Some(key) = &owner.head_key else { return Ok(true) };

        // In a cluster, only the leader may collect garbage.
        if !self.store.may_collect_garbage() {
            return Ok(false);
        }
        // Only PostgreSQL lacks a store-wide order of commits. On other stores, the read is enough.
        if self.store.capabilities().store_wide_order {
            return Ok(true);
        }

        // A PostgreSQL database can be sharded at any time. A commit that spans shards can then
        // make an owner record visible before its head, so a live tree looks dead. Only a write
        // waits for such a commit to finish, so check the head again in a write transaction. The
        // next round then deletes the tree.
        let is_marked = self.mark_if_dead(owner.tree, key.clone()).await?;
        if is_marked
            && let Some(cache) = self.scheduler.state.cache()
            && cache.settings.covers(key.as_str())
        {
            // The tree takes up the cache's space, so the next round must not wait for its interval.
            cache.wake_collectors.send_replace(());
        }
        Ok(false)
    }

    /// Marks a tree as dead by storing an empty owner record, if `key` does not name the tree and
    /// the record still contains `key`. Returns whether it has done so.
    async fn mark_if_dead(&self, tree: TreeId, key: Key) -> Result<bool, ServiceError> {
        let caller = Arc::new(Caller::root().with_staging());

        self.transact_on_key(caller, key.clone(), SMALL_TRANSACTION_STEPS, move |view| {
            let head = view.get(&key, Projection::Full)?;
            if head.is_some_and(|head| may_name(tree, head.media_type.as_ref(), &head.bytes)) {
                return Ok(false);
            }

            let owner_record = view.read_validated_part(&tree.owner_key())?;
            let is_unmarked = owner_record.as_deref() == Some(key.as_bytes());
            if is_unmarked {
                view.put_part(&tree.owner_key(), Bytes::new())?;
            }
            Ok(is_unmarked)
        })
        .await
    }
}

/// Returns whether a value is a head that names `tree`. Also returns `true` for a corrupt head,
/// because that head might refer to the tree.
fn may_name(tree: TreeId, media_type: Option<&MediaType>, bytes: &[u8]) -> bool {
    let Some(kind) = CollectionKind::of(media_type) else { return false };
    match CollectionHead::decode(kind, &bytes.to_vec().into()) {
        Ok(head) => head.trees().any(|named| named == tree),
        Err(_) => true,
    }
}

pub(super) fn tree_of(owner: &Entry) -> Result<TreeId, ServiceError> {
    TreeId::from_owner_key(&owner.key).ok_or_else(|| corrupt(owner))
}

fn corrupt(owner: &Entry) -> ServiceError {
    StoreError::Corrupt(format!("the owner record {:?} is invalid", owner.key)).into()
}
