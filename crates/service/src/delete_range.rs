//! Deletes a range of keys, one batch at a time.

use std::sync::Arc;

use kvstore_storage::ReservedRead;
use kvstore_types::{
    Consistency, Item, Key, KeyRange, Kind, Mutation, Projection, RangeQuery, WriteBatch,
};

use crate::{Permission, ServiceError, Session, read_page::read_page, service::BatchWriteOutcome};

/// The result of deleting one batch of a range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletedRange {
    pub deleted: usize,
    /// The last key that was examined, if the range may contain more keys.
    pub next: Option<Key>,
}

impl Session<'_> {
    /// Atomically deletes up to one page of keys from a range. Keys that are created concurrently
    /// may not be deleted.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn delete_range(
        &self,
        range: KeyRange,
        after: Option<Key>,
    ) -> Result<DeletedRange, ServiceError> {
        self.caller.check_range(Permission::Write, &range)?;
        let query = RangeQuery { after, projection: Projection::Header, ..RangeQuery::of(range) };
        let ReservedRead { value: page, reservation: _reservation } =
            read_page(&*self.store, &query, Consistency::Linearizable).await?;
        let items: Vec<_> = page
            .entries
            .into_iter()
            .map(|entry| Item { key: entry.key, mutation: Mutation::Delete, condition: None })
            .collect();
        let deleted = match WriteBatch::new(items, None) {
            Ok(batch) => match self.write(&Arc::new(batch)).await? {
                BatchWriteOutcome::Applied(applied) => {
                    applied.items.iter().filter(|item| item.kind == Kind::Deleted).count()
                }
                BatchWriteOutcome::Unchanged
                | BatchWriteOutcome::ConditionFailed(_)
                | BatchWriteOutcome::PatchConflict(_) => 0,
            },
            // The page was empty.
            Err(_) => 0,
        };
        tracing::info!(by = self.caller.name(), deleted, "deleted a range of keys");
        Ok(DeletedRange { deleted, next: page.next })
    }
}
