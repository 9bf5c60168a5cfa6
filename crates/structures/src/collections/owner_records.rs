//! Creates trees, and records which key owns them.
//!
//! The *owner record* of a tree is a part whose value is the key of the head that names the tree.
//! The service's garbage collector finds all trees through these records.

use bytes::Bytes;
use kvstore_storage::RejectionReason;
use kvstore_types::Key;

use crate::{ServiceError, TransactionView, ViewError, hidden::part_keys::TreeId};

pub(super) fn new_tree(view: &mut TransactionView, owner: &Key) -> Result<TreeId, ViewError> {
    let tree = TreeId::random()
        .map_err(|error| ServiceError::from(RejectionReason::StoreFailed.caused_by(error)))?;
    set_owner(view, tree, owner)?;
    Ok(tree)
}

pub(super) fn set_owner(
    view: &mut TransactionView,
    tree: TreeId,
    key: &Key,
) -> Result<(), ViewError> {
    view.put_part(&tree.owner_key(), Bytes::copy_from_slice(key.as_bytes()))
}
