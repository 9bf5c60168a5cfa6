//! The reads that a transaction makes while it runs: undeclared keys and listings.
//!
//! A transaction's closure is synchronous, so it can only wait for the store by blocking. On a
//! blocking thread, the view has a `runtime` and does so. On an async worker, a read that would
//! have to wait *interrupts* the transaction, which is rolled back and runs again on a thread.
//!
//! A linearizable read on a cluster node first waits for a *read barrier*, which makes the node's
//! data current. The view's later reads can then use `Consistency::Stale` without missing a write
//! that was acknowledged before the transaction arrived.
//!
//! A *bundle* is a list of transactions (*jobs*) that share one commit. Their *view* has one *slot*
//! for each key, with the stored entry and any pending write. A key is *declared* if it is named
//! before the jobs run. A *part* is a hidden entry with elements of a large collection, whose
//! *head* is the entry under the collection's key.

use std::sync::Arc;

use futures_util::FutureExt as _;
use kvstore_storage::{
    RejectionReason, ReservedRead, StartedRead, StoreError, StoreSnapshot, reserve_for_entry,
};
use kvstore_types::{Consistency, Entry, Key, Page, Projection, RangeQuery};
use tokio::runtime::Handle;

use super::{TransactionView, revision_of};
use crate::{
    Permission, ServiceError, TransactionValue, ViewError,
    change_feed::messages,
    collections::is_part,
    entries::read_range::page::read_page,
    limits::INLINE_READ_BYTES_MAX,
    transactions::{
        next_step::AttemptOutcome,
        slot::{ReadDependency, StoredEntry},
    },
};

impl TransactionView {
    /// Call this before work that may be slow or may block.
    ///
    /// # Errors
    /// Fails on an async worker. The transaction is then rolled back and runs again on a thread.
    pub fn require_thread(&mut self) -> Result<(), ViewError> {
        // An empty read has no effect on a thread, and it interrupts a job on an async worker.
        self.block_on_read(async { Ok(()) })
    }

    /// Sends a message to the other cluster nodes, if there are any, and returns their responses.
    ///
    /// # Errors
    /// Fails like [`Self::require_thread`].
    pub fn broadcast(
        &mut self,
        body: impl FnOnce() -> bytes::Bytes,
    ) -> Result<Vec<bytes::Bytes>, ViewError> {
        let Some(cluster) = self.resources.store.cluster() else { return Ok(Vec::new()) };
        block_on(&self.runtime, &mut self.interruption, async {
            Ok(cluster.broadcast(body()).await)
        })
    }

    /// Calls `visit` for each key in one page of a range, taking pending writes into account. The
    /// query's projection determines whether values are included. Returns the cursor for the next
    /// page.
    ///
    /// Listed keys do not become conditions of the commit.
    pub fn list(
        &mut self,
        query: &RangeQuery,
        visit: impl FnMut(&Key, &TransactionValue),
    ) -> Result<Option<Key>, ViewError> {
        self.caller.check_range(Permission::Read, &query.range)?;
        // The listing may show the pending writes of earlier jobs in the bundle.
        self.usage.may_see_others = true;

        let store = Arc::clone(&self.resources.store);
        let page = self.block_on_read(read_page(&*store, query, Consistency::Linearizable))?;
        Ok(self.visit_page(query, page, is_ordinary_key, visit))
    }

    /// Like [`Self::list`], but for the parts of one collection. An unchanged head proves that the
    /// parts are unchanged, so validating the head's revision also validates this listing.
    pub(crate) fn list_parts(
        &mut self,
        query: &RangeQuery,
        visit: impl FnMut(&Key, &TransactionValue),
    ) -> Result<Option<Key>, ViewError> {
        self.check_time()?;
        self.parts.needs_validation = true;

        let store = Arc::clone(&self.resources.store);
        let snapshot = self.snapshot.clone();
        let page = self.block_on_read(match &snapshot {
            Some(snapshot) => snapshot.read_range(query),
            None => store.read_range(query, self.consistency),
        })?;
        Ok(self.visit_page(query, page, is_part, visit))
    }

    /// Visits the unchanged entries of a page, and then the pending writes that belong to it.
    fn visit_page(
        &self,
        query: &RangeQuery,
        page: ReservedRead<Page>,
        is_visible: fn(&str) -> bool,
        mut visit: impl FnMut(&Key, &TransactionValue),
    ) -> Option<Key> {
        let Page { entries, next, .. } = page.value;
        for entry in &entries {
            if self.find_slot(&entry.key).is_none_or(|slot| slot.change.is_unchanged()) {
                visit(&entry.key, &TransactionValue::from_entry(entry));
            }
        }

        // A page covers the keys after the query's cursor, up to and including the next cursor.
        for slot in &self.slots {
            let key = &slot.key;
            let is_on_page = query.range.contains(key)
                && is_visible(key.as_str())
                && query.after.as_ref().is_none_or(|after| key > after)
                && next.as_ref().is_none_or(|last| key <= last);
            if is_on_page && let Some(content) = slot.change.value() {
                visit(key, content);
            }
        }

        next
    }

    /// Prepares for reads of undeclared keys. `has_read` says whether a linearizable read has
    /// finished since the transactions arrived. A cluster node's own data is then recent enough, so
    /// a bundle waits for only one read barrier.
    ///
    /// Only a store with `store_wide_order` (an embedded store or a cluster node) has local data.
    pub(in crate::transactions) fn allow_undeclared_reads(&mut self, has_read: bool) {
        self.reads_locally = self.resources.store.capabilities().store_wide_order;
        if self.reads_locally && has_read {
            self.consistency = Consistency::Stale;
        }
    }

    /// Starts the time limit of a read that takes no locks.
    pub(in crate::transactions) const fn begin_read(&mut self) {
        self.started = None;
    }

    /// Returns whether the current attempt will be discarded, so that further work is wasted.
    #[must_use]
    pub const fn is_interrupted(&self) -> bool {
        self.interruption.is_some()
    }

    /// Lets the caller report its own error for a read that failed for lack of memory. The caller
    /// must roll back the command that made the read.
    pub fn take_memory_failure(&mut self) {
        if let Some(AttemptOutcome::Failed(error)) = &self.interruption
            && error.reason() == Some(RejectionReason::MemoryFull)
        {
            self.interruption = None;
        }
    }

    pub(crate) const fn reads_locally(&self) -> bool {
        self.reads_locally
    }

    /// Reads an entry from the store. On an async worker, this only succeeds if the entry is small
    /// and in memory.
    pub(super) fn read_stored(
        &mut self,
        key: &Key,
        projection: Projection,
    ) -> Result<Option<Entry>, ViewError> {
        if let Some(snapshot) = self.snapshot.clone() {
            return self.read_from_snapshot(&*snapshot, key);
        }

        // Only a local store can return a result without waiting. A stale read that has not
        // finished at once needs the disk, so it is not polled here, which would queue the disk
        // read. A linearizable read is polled once, because it may finish without waiting.
        let mut read = self.resources.store.start_read(key, projection, self.consistency);
        // `Left` holds a finished result, and `Right` holds a future that must still be polled.
        let is_finished = matches!(read, StartedRead::Left(_));
        let needs_disk = self.consistency == Consistency::Stale && !is_finished;
        let may_poll = self.reads_locally && !needs_disk;
        let ready = if may_poll { (&mut read).now_or_never() } else { None };

        let entry = match ready {
            Some(Ok(entry)) if self.is_on_thread() || is_small(entry.as_ref()) => entry,
            // After an error or a large value, `block_on` interrupts a job on an async worker. On a
            // thread, it records the error.
            Some(result) => block_on(&self.runtime, &mut self.interruption, async { result })?,
            None => {
                self.parts.slow_reads += 1;
                // A read without locks can wait for this part asynchronously, and then start again.
                if self.reads_locally && !self.is_on_thread() && is_part(key.as_str()) {
                    self.parts.awaited = Some(key.clone());
                }
                block_on(&self.runtime, &mut self.interruption, read)?
            }
        };

        // The first read has waited for the read barrier.
        if self.reads_locally {
            self.consistency = Consistency::Stale;
        }
        Ok(entry)
    }

    fn read_from_snapshot(
        &mut self,
        snapshot: &dyn StoreSnapshot,
        key: &Key,
    ) -> Result<Option<Entry>, ViewError> {
        let read = self.block_on_read(snapshot.read_many(std::slice::from_ref(key)))?;
        let Some(entry) = read.value.into_iter().flatten().next() else { return Ok(None) };

        // The entry gets a reservation of its own instead of that of the read.
        drop(read.reservation);
        match reserve_for_entry(&self.resources.budget, entry) {
            Ok(entry) => Ok(Some(entry)),
            Err(error) => Err(ServiceError::from(StoreError::from(error)).into()),
        }
    }

    /// Returns the value that the transaction sees, and records how it depends on the stored entry.
    pub(super) fn read_value(
        &mut self,
        key: &Key,
        projection: Projection,
        dependency: ReadDependency,
    ) -> Result<Option<TransactionValue>, ViewError> {
        self.usage.has_read = true;
        let (_, mut slot) = self.slot(key)?;
        if !slot.change.is_unchanged() {
            return Ok(slot.change.value().cloned());
        }

        if slot.needs_read(projection) {
            let was_read = !matches!(slot.stored, StoredEntry::Unread);
            let earlier_revision = revision_of(slot.entry());

            let entry = self.read_stored(key, projection)?;
            self.charge_slot(key, entry.as_ref().and_then(|entry| entry.value.as_ref()))?;
            // The key has changed between the reads of its header and of its value.
            if was_read && revision_of(entry.as_ref()) != earlier_revision {
                self.torn.push(key.clone());
            }

            // The read has borrowed the whole view, so the slot must be looked up again.
            (_, slot) = self.slot(key)?;
            slot.stored = entry.into();
        }

        // Dependencies are ordered from weak to strong, and the strongest one determines the
        // slot's condition in the commit.
        slot.dependency = slot.dependency.max(dependency);
        Ok(slot.entry().map(TransactionValue::from_entry))
    }

    pub(super) fn block_on_read<T>(
        &mut self,
        read: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, ViewError> {
        block_on(&self.runtime, &mut self.interruption, read)
    }
}

fn is_ordinary_key(key: &str) -> bool {
    !messages::is_reserved(key) && !is_part(key)
}

fn is_small(entry: Option<&Entry>) -> bool {
    let value = entry.and_then(|entry| entry.value.as_ref());
    value.is_none_or(|value| value.len() <= INLINE_READ_BYTES_MAX)
}

/// Waits for a read if the view is on a thread. Any failure is also recorded as the view's
/// interruption, so that the job cannot commit by ignoring it.
fn block_on<T>(
    runtime: &Option<Handle>,
    interruption: &mut Option<AttemptOutcome>,
    read: impl Future<Output = Result<T, StoreError>>,
) -> Result<T, ViewError> {
    let Some(runtime) = runtime else {
        *interruption = Some(AttemptOutcome::NeedsThread);
        return Err(ViewError::Interrupted);
    };

    runtime.block_on(read).map_err(|error| {
        let error = ServiceError::from(error);
        *interruption = Some(AttemptOutcome::Failed(error.clone()));
        error.into()
    })
}
