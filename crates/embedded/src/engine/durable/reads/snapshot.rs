//! Reads from a consistent view of all applied writes. A view combines a storage snapshot with the
//! dirty keys that it needs. A small read therefore neither waits for the write-back of other keys
//! nor makes the committer do it.
//!
//! The view copies those keys from the queue of dirty changes into a sorted *overlay*, which takes
//! precedence over the snapshot.

use std::{sync::Arc, time::Duration};

use kvstore_storage::{Budget, EngineError, ReservedRead};
use kvstore_types::{Entry, Key, Page, RangeQuery, Revision, Timestamp};

use super::{
    dirty_keys::{DirtyKeyOverlay, covers},
    page::read_page,
    page_builder::PageBuilder,
    partial_read::PartialRead,
    read_view::{ReadView, read_mode},
};
use crate::{
    engine::{
        EngineSnapshot,
        durable::{
            database::DatabaseGeneration,
            write_back::{DirtyData, LockedQueue, dirty_queue::DirtyQueue},
        },
    },
    limits::{SCAN_DIRTY_CHANGES_MAX, SCAN_WRITE_BACK_CHANGES_MIN},
    read_tier::ReadTier,
    tables::{StorageEngine, write_set::DirtyKey},
};

/// How long an async worker waits for the lock on the queue of dirty changes. A small commit
/// releases the lock within this time.
const LOCK_TIMEOUT: Duration = Duration::from_micros(100);

/// A storage snapshot with the changes that have not been written back yet.
pub(crate) struct AppliedView<'a, T: StorageEngine> {
    view: ReadView<'a, T>,
    dirty: DirtyKeyOverlay,
    /// The time at which to evaluate expiry. It is never earlier than the last write, because the
    /// write may depend on an entry having expired.
    now: Timestamp,
    applied: Revision,
    budget: &'a Budget,
    scan_time: Duration,
}

/// The reads that a view must be able to serve.
#[derive(Clone, Copy)]
pub(crate) enum ViewScope<'a> {
    /// One page of this scan.
    Scan(&'a RangeQuery),
    AnyRead,
}

impl<'a, T: StorageEngine> AppliedView<'a, T> {
    /// Returns a view of all applied writes for the reads in `scope`.
    pub(crate) fn new(
        database: &'a DatabaseGeneration<T>,
        scope: ViewScope<'_>,
        now: Timestamp,
        tier: ReadTier,
        budget: &'a Budget,
        scan_time: Duration,
    ) -> Result<Self, EngineError> {
        let mut queue = lock_dirty_queue(&database.dirty, tier)?;
        let change_count = queue.change_count();

        if should_write_back(&queue, scope) {
            // If the storage engine rejects writes, the overlay has to hold all of these keys.
            queue.unlocked(|| database.try_write_back());
        }

        // While the lock is held, no record is applied and none leaves the queue.
        let snapshot = database.storage().snapshot();
        let position = database.applied.position();
        let changes: Vec<_> = needed_changes(&queue, scope)
            .map(|change| (change.key.clone(), Arc::clone(&change.state)))
            .collect();
        drop(queue);

        // Start a write-back, so that later scans have fewer changes to search.
        if change_count >= SCAN_WRITE_BACK_CHANGES_MIN {
            database.dirty.request_write_back();
        }

        // The changes are in log order, so the latest change of each key wins.
        let mut dirty = DirtyKeyOverlay::new();
        dirty.extend(changes);
        Ok(Self {
            view: ReadView { storage: database.storage(), snapshot, mode: read_mode(tier) },
            dirty,
            now: now.max(position.stamp),
            applied: position.revision,
            budget,
            scan_time,
        })
    }
}

/// Locks the queue of dirty changes. Only a `Disk` read may wait for the lock or search a long
/// queue, so the other tiers fail with `WouldBlock` in those cases.
fn lock_dirty_queue(dirty: &DirtyData, tier: ReadTier) -> Result<LockedQueue<'_>, EngineError> {
    if tier == ReadTier::Disk {
        return Ok(dirty.lock());
    }

    let queue = dirty.try_lock_for(LOCK_TIMEOUT).ok_or(EngineError::WouldBlock)?;
    if queue.change_count() > SCAN_DIRTY_CHANGES_MAX {
        return Err(EngineError::WouldBlock);
    }
    Ok(queue)
}

/// Returns whether to write back the dirty changes instead of sorting them into an overlay.
fn should_write_back(queue: &DirtyQueue, scope: ViewScope<'_>) -> bool {
    match scope {
        // Such a view can live as long as an export, so it should not keep dirty values in memory.
        ViewScope::AnyRead => true,
        ViewScope::Scan(_) if queue.change_count() <= SCAN_DIRTY_CHANGES_MAX => false,
        ViewScope::Scan(_) => {
            let first_beyond_limit = needed_changes(queue, scope).nth(SCAN_DIRTY_CHANGES_MAX);
            first_beyond_limit.is_some()
        }
    }
}

/// Returns the changes that could affect the reads in `scope`.
fn needed_changes<'a>(
    queue: &'a DirtyQueue,
    scope: ViewScope<'a>,
) -> impl Iterator<Item = &'a DirtyKey> {
    queue.changes().filter(move |change| match scope {
        ViewScope::Scan(scan) => covers(scan, &change.key),
        ViewScope::AnyRead => true,
    })
}

impl<T: StorageEngine> EngineSnapshot for AppliedView<'_, T> {
    fn time(&self) -> Timestamp {
        self.now
    }

    fn get_many(
        &self,
        keys: &[Key],
        value_count: usize,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError> {
        let read = PartialRead::new(keys, value_count, self.now, self.budget, |key| {
            self.dirty.get(key).map(Arc::as_ref).cloned()
        })?;
        self.view.get_many(read, |_| ())
    }

    fn read_range(&self, scan: &RangeQuery) -> Result<ReservedRead<Page>, EngineError> {
        let builder = PageBuilder::new(scan, self.now, self.budget, self.scan_time);
        let mut page = read_page(builder, &self.view, &self.dirty)?;
        page.value.applied = self.applied;
        Ok(page)
    }
}
