//! Deletes the keys of a flush that is too large for one transaction, one page at a time.
//!
//! A step must spare every key that was created after the flush began, even if that happens between
//! its listing and its commit. It therefore deletes a page on the condition that its keys are
//! unchanged, which needs no locks. The few keys that fail that condition get transactions.

use std::sync::Arc;

use futures_util::future::try_join_all;
use kvstore_storage::{
    RejectionReason, ReservedRead, SpaceClass, limits::TURN_KEYS_MAX, long_work,
};
use kvstore_structures::{
    Caller, DeletionAudit, PageSource, Permission, ServiceError, TransactionView, ViewError,
    read_page_from,
};
use kvstore_types::{
    Entry, FailedCondition, Header, Key, KeyRange, Page, Projection, RangeQuery, Revision,
    Timestamp, WriteBatch,
};

use crate::{
    DeletedRange, KeyWriters, Session,
    scheduler::{
        spec::{ReadRequirement, TransactionSpec},
        transaction::SchedulingMode,
        writes::BatchWriteOutcome,
    },
};

/// The moment at which a flush began.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FlushStart {
    /// `None` if later writes can have lower revisions, as they can in a store with shards.
    revision: Option<Revision>,
    time: Timestamp,
}

impl FlushStart {
    /// Returns whether a key has existed since before the flush. Revisions decide where they can,
    /// because they do not depend on a clock.
    fn covers(self, header: &Header) -> bool {
        match self.revision {
            Some(revision) if header.revision <= revision => true,
            Some(_) if header.version == 1 => false,
            _ => header.created_at < self.time,
        }
    }
}

impl Session<'_> {
    /// Returns the start of a flush that begins now.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn start_flush(&self) -> Result<FlushStart, ServiceError> {
        self.store.pass_read_barrier().await?;
        let revision = self.store.latest_revision().await?;
        let revision = self.store.capabilities().revision_boundary.then_some(revision);
        Ok(FlushStart { revision, time: self.store_clock() })
    }

    /// Returns who has written the keys of database 0.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn key_writers(&self) -> Result<KeyWriters, ServiceError> {
        Ok(KeyWriters::read_from(&*self.store).await?)
    }

    /// Records that a flush of database 0 has ended. Unless the caller is restricted to some keys, no
    /// key of an unknown origin is left.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn record_flush_of_database_0(&self) -> Result<(), ServiceError> {
        if self.caller.check_range(Permission::Write, &KeyRange::all()).is_ok() {
            self.scheduler.state.writers.mark_flushed(&*self.store).await?;
        }
        Ok(())
    }

    /// Lists one page, including the keys that only a wrong clock may be hiding.
    ///
    /// # Errors
    /// Fails if a permission is missing or the store fails.
    pub async fn list_flushed_keys(
        &self,
        query: &RangeQuery,
    ) -> Result<ReservedRead<Page>, ServiceError> {
        self.caller.check_range(Permission::Read, &query.range)?;
        Ok(read_page_from(PageSource::Retained(&*self.store), query).await?)
    }

    /// Lists one page, and deletes those of its keys that `includes` accepts and that have existed
    /// since before `start`.
    ///
    /// # Errors
    /// Fails if a permission is missing or the store fails. Some keys may have been deleted.
    pub async fn flush_page(
        &self,
        caller: &Arc<Caller>,
        query: &RangeQuery,
        includes: impl Fn(&Key) -> bool,
        start: FlushStart,
        audit: &DeletionAudit,
    ) -> Result<DeletedRange, ServiceError> {
        self.caller.check_range(Permission::Write, &query.range)?;
        let ReservedRead { value: mut page, reservation: _reservation } =
            self.list_flushed_keys(query).await?;
        page.entries.retain(|entry| includes(&entry.key) && start.covers(&entry.header));
        let next = page.next.take();

        // A large batch takes long to build and check, so it must not occupy an async worker.
        let is_long = page.entries.len() >= long_work::ITEMS_MIN;
        let deleting = Box::pin(self.delete_unchanged(page, audit));
        let (mut deleted, changed_keys) = long_work::run(|| is_long, deleting).await?;

        let chunks = changed_keys.chunks(TURN_KEYS_MAX);
        let transactions = chunks.map(|keys| self.delete_locked(caller, keys, start, audit));
        deleted += try_join_all(transactions).await?.into_iter().sum::<usize>();
        Ok(DeletedRange { deleted, next })
    }

    /// Returns the number of deleted keys, and the keys that have changed since they were listed.
    async fn delete_unchanged(
        &self,
        page: Page,
        audit: &DeletionAudit,
    ) -> Result<(usize, Vec<Key>), ServiceError> {
        let mut deleted = 0;
        let mut changed_keys = Vec::new();

        let applied = page.applied;
        let mut pieces = vec![page.entries];
        while let Some(entries) = pieces.pop() {
            let piece = Page { entries: entries.clone(), next: None, applied };
            // Building the batch fails if the piece has no keys.
            let Ok(batch) = WriteBatch::deleting_unchanged(piece, self.store_clock()) else {
                continue;
            };

            let batch = Arc::new(batch);
            let outcome = self.scheduler.write(&batch, SpaceClass::Removal).await;
            match outcome.inspect_err(|_| audit.log_without_keys())? {
                BatchWriteOutcome::Applied(commit) => deleted += audit.log_commit(&batch, &commit),
                BatchWriteOutcome::ConditionFailed(failed) => {
                    // A smaller piece is less likely to meet another write.
                    let mut first_half = without_failed(entries, &failed, &mut changed_keys);
                    pieces.push(first_half.split_off(first_half.len() / 2));
                    pieces.push(first_half);
                }
                BatchWriteOutcome::Unchanged | BatchWriteOutcome::PatchConflict(_) => {}
            }
        }
        Ok((deleted, changed_keys))
    }

    async fn delete_locked(
        &self,
        caller: &Arc<Caller>,
        keys: &[Key],
        start: FlushStart,
        audit: &DeletionAudit,
    ) -> Result<usize, ServiceError> {
        let declared = keys.iter().map(|key| (key.clone(), ReadRequirement::Header)).collect();
        let spec =
            TransactionSpec { keys: declared, ..TransactionSpec::new(Arc::clone(caller), []) };

        let keys = keys.to_vec();
        let audit = audit.clone();
        let deleting = self.scheduler.run(spec, SchedulingMode::Trial, move |view| {
            delete_covered(view, &keys, start, audit.clone())
        });
        Ok(deleting.await?.ok_or(RejectionReason::Contention)??)
    }
}

/// Removes the entries whose conditions have failed, and adds the keys of those that still exist to
/// `changed_keys`.
fn without_failed(
    entries: Vec<Entry>,
    failed: &[FailedCondition],
    changed_keys: &mut Vec<Key>,
) -> Vec<Entry> {
    let mut entries: Vec<Option<Entry>> = entries.into_iter().map(Some).collect();
    for failure in failed {
        if let Some(entry) = entries.get_mut(failure.index).and_then(Option::take)
            && failure.current.is_some()
        {
            changed_keys.push(entry.key);
        }
    }
    entries.into_iter().flatten().collect()
}

fn delete_covered(
    view: &mut TransactionView,
    keys: &[Key],
    start: FlushStart,
    mut audit: DeletionAudit,
) -> Result<usize, ViewError> {
    let mut deleted = 0;
    for key in keys {
        view.get(key, Projection::Header)?;
        if view.stored_entry(key).is_some_and(|entry| start.covers(&entry.header)) {
            view.delete(key)?;
            audit.add_key(key.clone());
            deleted += 1;
        }
    }

    // The audit also gives the transaction a separate commit. It therefore decides on stored
    // entries, and never on the pending writes of another transaction.
    view.mark_as_removal();
    view.audit_on_commit(audit);
    Ok(deleted)
}
