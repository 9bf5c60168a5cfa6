//! Delete the keys of a range, a batch at a time.

use std::sync::Arc;

use kvstore_storage::Reserved;
use kvstore_types::{
    Consistency, Item, Key, KeyRange, Kind, Mutation, Projection, RangeQuery, WriteBatch,
};

use crate::{Permission, ServiceError, Session, read_range::read_page, service::BatchWriteOutcome};

/// What was deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletedRange {
    pub deleted: usize,
    /// The last key examined, where the range may hold more.
    pub next: Option<Key>,
}

impl Session<'_> {
    /// Deletes the next keys of a range, as many as a page holds, all or none of them. A key that is created meanwhile may stay.
    ///
    /// # Errors
    /// The store failed.
    pub async fn delete_range(
        &self,
        range: KeyRange,
        after: Option<Key>,
    ) -> Result<DeletedRange, ServiceError> {
        self.caller.check_range(Permission::Write, &range)?;
        let query = RangeQuery { after, projection: Projection::Header, ..RangeQuery::of(range) };
        let Reserved { value: page, reservation: _reservation } =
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
        tracing::info!(by = self.caller.name(), deleted, "a range of keys was deleted");
        Ok(DeletedRange { deleted, next: page.next })
    }
}
