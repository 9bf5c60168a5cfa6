//! Builds a copy of a batch in which the patches of paged hashes are replaced with their results,
//! and reports its outcome as that of the original batch.

use kvstore_structures::ServiceError;
use kvstore_types::{
    Applied, Condition, Expiry, Item, Mutation, Revision, Value, WriteBatch,
    limits::BATCH_ITEMS_MAX,
};

use super::patch_hash::PatchedHash;

/// A copy of a batch, in which the patches of paged hashes are replaced with their results.
pub(super) struct MergedBatch {
    /// The items of the original batch, followed by the changed parts.
    pub(super) items: Vec<Item>,
    /// The JSON object of each patched hash, with the index of its item.
    pub(super) documents: Vec<(usize, Value)>,
}

impl MergedBatch {
    /// Replaces the patch at `index` with a write that requires the head to still have `revision`.
    /// If the changed parts do not fit into the batch, it stores the hash as one JSON document.
    pub(super) fn replace_patch(
        &mut self,
        index: usize,
        patched: PatchedHash,
        revision: Revision,
        expiry: Expiry,
    ) -> Result<(), ServiceError> {
        let value = match patched.paged {
            Some(paged) if self.items.len() + paged.parts.len() <= BATCH_ITEMS_MAX => {
                self.items.extend(paged.parts);
                paged.head
            }
            _ if patched.has_field_ttls => return Err(ServiceError::PatchDropsFieldTtls),
            _ => patched.document.clone(),
        };

        let item = self.items.get_mut(index).ok_or_else(ServiceError::unexpected_outcome)?;
        item.mutation = Mutation::put(value, expiry);
        item.condition = Some(Condition::Revision(revision));
        self.documents.push((index, patched.document));
        Ok(())
    }
}

/// Returns a batch that contains `items` and keeps the idempotency key, request hash and receipts of
/// `batch`. The store therefore treats both batches as the same request.
pub(super) fn with_items(batch: &WriteBatch, items: Vec<Item>) -> Result<WriteBatch, ServiceError> {
    let (key, hash) = batch.idempotency().cloned().unzip();
    let receipts = batch.receipts().to_vec();

    let batch = WriteBatch::new(items, key).map_err(|_| ServiceError::unexpected_outcome())?;
    let batch = batch.with_receipts(receipts);
    Ok(match hash {
        Some(hash) => batch.for_request(hash),
        None => batch,
    })
}

/// Turns the result of a [`MergedBatch`] into the result of the original `batch`, in which each
/// patched hash appears as its JSON object.
pub(super) fn report_documents(
    applied: &mut Applied,
    batch: &WriteBatch,
    documents: Vec<(usize, Value)>,
) {
    // Remove the outcomes of the parts, which follow the original items.
    applied.items.truncate(batch.items().len());
    for (index, document) in &documents {
        if let Some(header) = applied.items.get_mut(*index).and_then(|item| item.header.as_mut()) {
            header.value_len = document.len() as u64;
        }
    }

    // A replayed outcome contains only the results of increments.
    if !applied.replayed {
        applied.values.extend(documents);
    }
    applied.values.sort_by_key(|(index, _)| *index);
}
