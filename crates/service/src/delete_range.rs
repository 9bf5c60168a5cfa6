//! Deletes a range of keys, one batch at a time.

use std::sync::Arc;

use kvstore_storage::{ReservedRead, SpaceClass};
use kvstore_types::{
    Consistency, Item, Key, KeyRange, Mutation, Projection, RangeQuery, WriteBatch,
};

use crate::{
    DeletionAudit, Permission, ServiceError, Session, read_page::read_page,
    service::BatchWriteOutcome,
};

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
        let audit =
            DeletionAudit::new(self.caller, self.client, "delete_range", Some(&query.range));
        let keys = page.entries.into_iter().map(|entry| entry.key).collect();
        let deleted = self.delete_keys(keys, &audit).await?;
        if deleted == 0 {
            audit.log_without_keys();
        }
        Ok(DeletedRange { deleted, next: page.next })
    }

    /// Deletes at most one batch of keys, logs those that existed, and returns their number.
    ///
    /// # Errors
    /// Fails if a permission is missing or the store fails.
    pub async fn delete_keys(
        &self,
        keys: Vec<Key>,
        audit: &DeletionAudit,
    ) -> Result<usize, ServiceError> {
        keys.iter().try_for_each(|key| self.caller.check_key(Permission::Write, key))?;
        let items =
            keys.into_iter().map(|key| Item { key, mutation: Mutation::Delete, condition: None });
        let Ok(batch) = WriteBatch::last_of_each(items.collect()).map(Arc::new) else {
            return Ok(0);
        };
        let outcome = self.write(&batch, SpaceClass::Removal).await;
        match outcome.inspect_err(|_| audit.log_without_keys())? {
            BatchWriteOutcome::Applied(applied) => Ok(audit.log_commit(&batch, &applied)),
            _ => Ok(0),
        }
    }
}
