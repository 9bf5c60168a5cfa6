//! The reads that a transaction makes while it runs: undeclared keys and listings.

use std::sync::Arc;

use futures_util::FutureExt as _;
use kvstore_storage::{RejectionReason, ReservedRead, StartedRead, StoreError, reserve_for_entry};
use kvstore_types::{Consistency, Entry, Key, Page, Projection, RangeQuery};
use tokio::runtime::Handle;

use super::TransactionView;
use crate::{
    Permission, ServiceError, TransactionValue, ViewError,
    change_feed::messages,
    collections::is_part,
    entries::read_range::page::read_page,
    limits::INLINE_READ_BYTES_MAX,
    transactions::{next_step::AttemptOutcome, slot::ReadDependency},
};

impl TransactionView {
    /// Call this before work that may be slow or may block.
    ///
    /// # Errors
    /// Fails on an async worker. The transaction is then rolled back and runs again on a thread.
    pub fn require_thread(&mut self) -> Result<(), ViewError> {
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
        self.usage.may_see_others = true;

        let store = Arc::clone(&self.resources.store);
        let page = self.block_on_read(read_page(&*store, query, Consistency::Linearizable))?;
        let is_visible = |key: &str| !messages::is_reserved(key) && !is_part(key);
        Ok(self.visit_page(query, page, is_visible, visit))
    }

    /// Like [`Self::list`], but for parts that a head guards.
    pub(crate) fn list_parts(
        &mut self,
        query: &RangeQuery,
        visit: impl FnMut(&Key, &TransactionValue),
    ) -> Result<Option<Key>, ViewError> {
        self.check_time()?;
        self.parts.needs_validation = true;
        let (store, snapshot) = (Arc::clone(&self.resources.store), self.snapshot.clone());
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
        let is_changed = |key| self.find_slot(key).is_some_and(|slot| slot.change.is_some());
        for entry in entries.iter().filter(|entry| !is_changed(&entry.key)) {
            visit(&entry.key, &TransactionValue::from_entry(entry));
        }
        let is_on_page = |key: &Key| {
            query.range.contains(key)
                && is_visible(key.as_str())
                && query.after.as_ref().is_none_or(|after| key > after)
                && next.as_ref().is_none_or(|last| key <= last)
        };
        for slot in self.slots.iter().filter(|slot| is_on_page(&slot.key)) {
            slot.change.iter().flatten().for_each(|content| visit(&slot.key, content));
        }

        next
    }

    /// Prepares for reads of undeclared keys. `has_read` says whether a linearizable read has
    /// finished since the transactions arrived. A cluster node's own data is then recent enough, so
    /// a group waits for only one read barrier.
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
        self.interruption.take_if(|outcome| match outcome {
            AttemptOutcome::Failed(error) => error.reason() == Some(RejectionReason::MemoryFull),
            _ => false,
        });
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
            let read = self.block_on_read(snapshot.read_many(std::slice::from_ref(key)))?;
            let entry = read.value.into_iter().flatten().next();
            drop(read.reservation);
            let reserved = entry.map(|entry| reserve_for_entry(&self.resources.budget, entry));
            let reserved = reserved.transpose().map_err(StoreError::from);
            return Ok(reserved.map_err(ServiceError::from)?);
        }
        let mut read = self.resources.store.start_read(key, projection, self.consistency);
        let is_small = |entry: &Option<Entry>| {
            entry.iter().flat_map(|entry| &entry.value).all(|v| v.len() <= INLINE_READ_BYTES_MAX)
        };
        // A stale read that has not finished at once needs the disk, and polling it would queue it.
        let may_be_ready = self.reads_locally
            && (self.consistency != Consistency::Stale || matches!(read, StartedRead::Left(_)));
        let entry = match may_be_ready.then(|| (&mut read).now_or_never()).flatten() {
            Some(Ok(entry)) if self.is_on_thread() || is_small(&entry) => entry,
            Some(result) => block_on(&self.runtime, &mut self.interruption, async { result })?,
            None => {
                self.parts.slow_reads += 1;
                if self.reads_locally && self.runtime.is_none() && is_part(key.as_str()) {
                    self.parts.awaited = Some(key.clone());
                }
                block_on(&self.runtime, &mut self.interruption, read)?
            }
        };
        if self.reads_locally {
            self.consistency = Consistency::Stale;
        }
        Ok(entry)
    }

    pub(super) fn read_value(
        &mut self,
        key: &Key,
        projection: Projection,
        dependency: ReadDependency,
    ) -> Result<Option<TransactionValue>, ViewError> {
        self.usage.has_read = true;
        let (_, mut slot) = self.slot(key)?;
        if let Some(change) = &slot.change {
            return Ok(change.clone());
        }
        let lacks_value = |entry: &Entry| projection == Projection::Full && entry.value.is_none();
        if slot.stored.as_ref().is_none_or(|stored| stored.as_ref().is_some_and(lacks_value)) {
            let revision =
                |entry: &Option<Entry>| entry.as_ref().map(|entry| entry.header.revision);
            let before = slot.stored.as_ref().map(revision);
            let entry = self.read_stored(key, projection)?;
            self.charge_slot(key, entry.as_ref().and_then(|entry| entry.value.as_ref()))?;
            self.torn
                .extend(before.filter(|before| *before != revision(&entry)).map(|_| key.clone()));
            (_, slot) = self.slot(key)?;
            slot.stored = Some(entry);
        }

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

fn block_on<T>(
    runtime: &Option<Handle>,
    interruption: &mut Option<AttemptOutcome>,
    read: impl Future<Output = Result<T, StoreError>>,
) -> Result<T, ViewError> {
    let Some(runtime) = runtime else {
        *interruption = Some(AttemptOutcome::NeedsThread);
        return Err(ViewError::Interrupted);
    };
    let result = runtime.block_on(read).map_err(ServiceError::from);
    Ok(result.inspect_err(|error| *interruption = Some(AttemptOutcome::Failed(error.clone())))?)
}
