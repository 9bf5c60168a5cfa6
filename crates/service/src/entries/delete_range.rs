//! Deletes a range of keys, one batch at a time.

use std::sync::Arc;

use kvstore_storage::{ReservedRead, SpaceClass, long_work};
use kvstore_structures::{DeletionAudit, PageSource, Permission, ServiceError, read_page_from};
use kvstore_types::{Item, Key, KeyRange, Mutation, Projection, RangeQuery, WriteBatch};

use crate::{Session, scheduler::writes::BatchWriteOutcome};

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
        let audit =
            DeletionAudit::new(self.caller, self.client, "delete_range", Some(&query.range));
        let result = self.delete_page(&query, &audit).await?;

        if result.deleted == 0 {
            audit.log_without_keys();
        }
        Ok(result)
    }

    /// Deletes keys in one commit, logs those that existed, and returns their number.
    ///
    /// # Errors
    /// Fails if a permission is missing or the store fails.
    pub async fn delete_keys(
        &self,
        keys: Vec<Key>,
        audit: &DeletionAudit,
    ) -> Result<usize, ServiceError> {
        // A large batch takes long to build and check, so it must not occupy an async worker.
        let is_long = keys.len() >= long_work::ITEMS_MIN;
        long_work::run(|| is_long, Box::pin(self.delete_in_one_batch(keys, audit))).await
    }

    async fn delete_in_one_batch(
        &self,
        keys: Vec<Key>,
        audit: &DeletionAudit,
    ) -> Result<usize, ServiceError> {
        let items =
            keys.into_iter().map(|key| Item { key, mutation: Mutation::Delete, condition: None });
        // Building the batch fails if there are no keys.
        let Ok(batch) = WriteBatch::last_of_each(items.collect()) else { return Ok(0) };
        self.write_deletes(batch, audit).await
    }

    async fn delete_page(
        &self,
        query: &RangeQuery,
        audit: &DeletionAudit,
    ) -> Result<DeletedRange, ServiceError> {
        let ReservedRead { value: mut page, reservation: _reservation } =
            read_page_from(PageSource::Retained(&*self.store), query).await?;
        let next = page.next.take();

        // A large batch takes long to build and check, so it must not occupy an async worker.
        let is_long = page.entries.len() >= long_work::ITEMS_MIN;
        let delete = async {
            // Building the batch fails if the page has no keys.
            let Ok(batch) = WriteBatch::deleting(page) else { return Ok(0) };
            self.write_deletes(batch, audit).await
        };
        let deleted = long_work::run(|| is_long, Box::pin(delete)).await?;
        Ok(DeletedRange { deleted, next })
    }

    async fn write_deletes(
        &self,
        batch: WriteBatch,
        audit: &DeletionAudit,
    ) -> Result<usize, ServiceError> {
        for item in batch.items() {
            self.caller.check_key(Permission::Write, &item.key)?;
        }

        let batch = Arc::new(batch);
        match self.scheduler.write(&batch, SpaceClass::Removal).await {
            Ok(BatchWriteOutcome::Applied(applied)) => Ok(audit.log_commit(&batch, &applied)),
            Ok(_) => Ok(0),
            Err(error) => {
                audit.log_without_keys();
                Err(error)
            }
        }
    }
}
