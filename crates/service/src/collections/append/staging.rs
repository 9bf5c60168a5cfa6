//! Lets a client build a collection with many appends, and then make it visible with one write.
//!
//! A *staged* collection has its head under a hidden key with a TTL. Listings, watchers and workers
//! therefore never see it incomplete, and an abandoned one becomes garbage.
//!
//! Each request with `AppendStage::Build` appends to the hidden key. The request with
//! `AppendStage::Commit` moves that collection to the real key, and then appends its own elements.

use kvstore_structures::{
    Collection, ServiceError, TransactionValue, TransactionView, ViewError,
    part_keys::staged_head_key,
};
use kvstore_types::{CollectionKind, Key, Projection};

/// The use of a staged collection by an append. The client chooses the ID.
#[derive(Debug, Clone)]
pub enum AppendStage {
    /// Appends to the staged collection instead of the key.
    Build(String),
    /// Moves the staged collection to the key before the append.
    Commit(String),
}

/// Moves a staged collection to its key, without its TTL.
pub(super) fn commit(
    view: &mut TransactionView,
    key: &Key,
    kind: CollectionKind,
    id: &str,
) -> Result<(), ViewError> {
    let staged = staged_head_key(key, id);
    let head =
        view.get(&staged, Projection::Full)?.ok_or_else(|| ServiceError::InvalidCollection {
            reason: "the staged collection does not exist or has expired".into(),
            item: None,
        })?;

    Collection::open(view, staged.clone(), kind)?.transfer_to(view, key)?;
    view.put(key, TransactionValue { ttl: None, ..head })?;
    view.delete(&staged)
}
