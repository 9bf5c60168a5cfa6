//! Reads from a consistent view of all applied writes. A view combines a storage snapshot with the
//! *dirty* keys that it needs, whose changes have not been written back to the storage engine yet.
//! A small read therefore neither waits for the write-back of other keys nor makes the committer do
//! it.
//!
//! The view copies those keys from the queue of dirty changes into a sorted *overlay*, which takes
//! precedence over the snapshot. What happens first depends on the read:
//!
//! - A view for any read tries to write back the whole queue.
//! - A scan does so only if it needs more than `SCAN_DIRTY_CHANGES_MAX` changes.
//! - A read that must not block (any tier but `Disk`) fails with `WouldBlock` if the queue is
//!   longer than that limit or stays locked.

use std::{sync::Arc, time::Duration};

use kvstore_storage::{Budget, EngineError, ReservedRead};
use kvstore_types::{Entry, Key, Page, RangeQuery, Revision, Timestamp};
use parking_lot::MutexGuard;

use super::{
    database::DatabaseGeneration,
    page::{DirtyKeyOverlay, PageBuilder, covers},
    read::read_mode,
    read_view::{PartialRead, ReadView},
};
use crate::{
    engine::{EngineSnapshot, ReadTier},
    limits::{SCAN_DIRTY_CHANGES_MAX, SCAN_WRITE_BACK_CHANGES_MIN},
    tables::StorageEngine,
    write_back::{
        signal::Urgency,
        write_set::{DirtyKey, DirtyQueue},
    },
};

/// How long an async worker waits for the lock on the queue of dirty changes. A small commit
/// releases the lock within this time.
const LOCK_TIMEOUT: Duration = Duration::from_micros(100);

/// A storage snapshot with the changes that have not been written back yet.
pub(super) struct AppliedView<'a, T: StorageEngine> {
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
pub(super) enum ViewScope<'a> {
    /// One page of this scan.
    Scan(&'a RangeQuery),
    AnyRead,
}

/// The data that a snapshot borrows from.
pub(super) struct SnapshotSource<T> {
    pub(super) database: Arc<DatabaseGeneration<T>>,
    /// The budget for the snapshot's responses.
    pub(super) budget: Budget,
    /// The time limit for a page.
    pub(super) scan_time: Duration,
}

/// Takes a snapshot that keeps its database open.
pub(super) fn owned<T: StorageEngine>(
    owner: SnapshotSource<T>,
    now: Timestamp,
) -> Result<Arc<dyn EngineSnapshot>, EngineError> {
    Ok(Arc::new(OwnedSnapshot::try_new(Box::new(owner), |owner| owner.view(now))?))
}

impl<T: StorageEngine> DatabaseGeneration<T> {
    /// Returns a view of all applied writes for the reads in `scope`.
    pub(super) fn view<'a>(
        &'a self,
        scope: ViewScope<'_>,
        now: Timestamp,
        tier: ReadTier,
        budget: &'a Budget,
        scan_time: Duration,
    ) -> Result<AppliedView<'a, T>, EngineError> {
        let mut queue = match tier {
            ReadTier::Disk => self.dirty.lock(),
            _ => self.dirty.try_lock_for(LOCK_TIMEOUT).ok_or(EngineError::WouldBlock)?,
        };
        let change_count = queue.change_count();
        let has_many_changes = change_count > SCAN_DIRTY_CHANGES_MAX;
        if has_many_changes && tier != ReadTier::Disk {
            return Err(EngineError::WouldBlock);
        }

        let should_write_back = match scope {
            // Such a view can live for seconds, so it should not keep dirty values in memory.
            ViewScope::AnyRead => true,
            ViewScope::Scan(_) => has_many_changes && needs_too_many_changes(&queue, scope),
        };
        if should_write_back {
            // If the storage engine rejects writes, the overlay has to hold all of these keys.
            MutexGuard::unlocked(&mut queue, || self.try_write_back());
        }

        // While the lock is held, no record is applied and none leaves the queue.
        let snapshot = self.storage.snapshot();
        let position = self.position();
        let changes: Vec<_> = needed_changes(&queue, scope)
            .map(|change| (change.key.clone(), Arc::clone(&change.state)))
            .collect();
        drop(queue);

        // Start a write-back, so that later scans have fewer changes to search.
        if change_count >= SCAN_WRITE_BACK_CHANGES_MIN {
            self.signal.notify(Urgency::Immediate);
        }

        // The changes are in log order, so the latest change of each key wins.
        let mut dirty = DirtyKeyOverlay::new();
        dirty.extend(changes);
        Ok(AppliedView {
            view: ReadView { storage: &self.storage, snapshot, mode: read_mode(tier) },
            dirty,
            now: now.max(position.stamp),
            applied: position.revision,
            budget,
            scan_time,
        })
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

/// Returns whether `scope` needs more than [`SCAN_DIRTY_CHANGES_MAX`] changes. Such a number of
/// changes is written back instead of being sorted into an overlay.
fn needs_too_many_changes(queue: &DirtyQueue, scope: ViewScope<'_>) -> bool {
    needed_changes(queue, scope).nth(SCAN_DIRTY_CHANGES_MAX).is_some()
}

impl<T: StorageEngine> EngineSnapshot for AppliedView<'_, T> {
    fn get_many(&self, keys: &[Key]) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError> {
        let read = PartialRead::new(keys, self.now, self.budget, |key| {
            self.dirty.get(key).map(Arc::as_ref).cloned()
        })?;
        self.view.get_many(read, |_| ())
    }

    fn read_range(&self, scan: &RangeQuery) -> Result<ReservedRead<Page>, EngineError> {
        let builder = PageBuilder::new(scan, self.now, self.budget, self.scan_time);
        let mut page = builder.read(&self.view, &self.dirty)?;
        page.value.applied = self.applied;
        Ok(page)
    }
}

type BorrowedSnapshot<'a> = Box<dyn EngineSnapshot + 'a>;

/// Hides the type of the storage engine, because `self_cell` does not support type parameters.
trait SnapshotOwner: Send + Sync {
    fn view(&self, now: Timestamp) -> Result<BorrowedSnapshot<'_>, EngineError>;
}

impl<T: StorageEngine> SnapshotOwner for SnapshotSource<T> {
    fn view(&self, now: Timestamp) -> Result<BorrowedSnapshot<'_>, EngineError> {
        let view = self.database.view(
            ViewScope::AnyRead,
            now,
            ReadTier::Disk,
            &self.budget,
            self.scan_time,
        )?;
        Ok(Box::new(view))
    }
}

// Stores a view together with the `SnapshotSource` from which the view borrows, so that the
// snapshot can outlive the call that created it.
self_cell::self_cell!(
    struct OwnedSnapshot {
        owner: Box<dyn SnapshotOwner>,
        #[covariant]
        dependent: BorrowedSnapshot,
    }
);

impl EngineSnapshot for OwnedSnapshot {
    fn get_many(&self, keys: &[Key]) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError> {
        self.borrow_dependent().get_many(keys)
    }

    fn read_range(&self, scan: &RangeQuery) -> Result<ReservedRead<Page>, EngineError> {
        self.borrow_dependent().read_range(scan)
    }
}
