//! Reads the hidden entries (*parts*) for one field of many paged hashes at once, so that a command
//! does not need several round trips to the store for each hash. `prefetch.rs` does the same for
//! many members of one collection.

use kvstore_types::{CollectionKind, Key, Projection};

use super::Collection;
use crate::{
    TransactionView, ViewError,
    collections::{head::PagedHead, part_keys::hash, tree::ROOT_PAGE},
};

impl Collection {
    /// Call this before reading `field` from each of the keys, which the view should already have.
    /// Keys that are not paged hashes are skipped.
    ///
    /// # Errors
    /// See [`Self::open`].
    pub fn prefetch_field(
        view: &mut TransactionView,
        keys: &[Key],
        field: &[u8],
    ) -> Result<(), ViewError> {
        if !view.benefits_from_prefetch() {
            return Ok(());
        }
        let hashes = open_paged_hashes(view, keys)?;
        view.trim_part_cache();

        // The field's index entry has its sort key, with which the tree's root leads to a leaf.
        let field_hash = hash(field);
        let trees = hashes.iter().map(|(_, head)| head.tree);
        let parts = trees.flat_map(|tree| [tree.index_key(field_hash), tree.part_key(ROOT_PAGE)]);
        view.fetch_parts(parts.collect());

        let mut leaves = Vec::new();
        for (collection, head) in &hashes {
            let mut paged = collection.paged(view, *head);
            let Some(sort_key) = paged.sort_key_of(field)? else { continue };
            if let Some(leaf) = paged.leaves_with(&[sort_key])?.last() {
                leaves.push(head.tree.part_key(leaf.page));
            }
        }
        view.fetch_parts(leaves);
        Ok(())
    }
}

fn open_paged_hashes(
    view: &mut TransactionView,
    keys: &[Key],
) -> Result<Vec<(Collection, PagedHead)>, ViewError> {
    let mut hashes = Vec::new();
    for key in keys {
        let Some(value) = view.get(key, Projection::Full)? else { continue };
        if Collection::paged_kind(&value) != Some(CollectionKind::Hash) {
            continue;
        }

        let collection = Collection::open(view, key.clone(), CollectionKind::Hash)?;
        if let Some(&head) = collection.head.paged() {
            hashes.push((collection, head));
        }
    }
    Ok(hashes)
}
