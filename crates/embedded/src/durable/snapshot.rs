//! Reads from a consistent view of all applied writes.

use std::{sync::Arc, time::Duration};

use kvstore_storage::{Budget, EngineError, ReservedRead};
use kvstore_types::{Entry, Key, Page, RangeQuery, Revision, Timestamp};

use super::{
    database::{DatabaseGeneration, decode_tip},
    read::read_mode,
    read_view::ReadView,
};
use crate::{
    engine::{EngineSnapshot, ReadTier},
    storage_engine::{StorageEngine, Table, layout::POSITION_KEY},
    write_back::{overlay, write_set::DirtyKeyOverlay},
};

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

/// A database, the budget for its responses, and the time limit for a page.
type SnapshotSource<T> = (Arc<DatabaseGeneration<T>>, Budget, Duration);

/// Takes a snapshot that keeps its database open.
pub(super) fn owned<T: StorageEngine>(
    owner: SnapshotSource<T>,
    now: Timestamp,
) -> Result<Arc<dyn EngineSnapshot>, EngineError> {
    Ok(Arc::new(OwnedSnapshot::try_new(Box::new(owner), |owner| owner.view(now))?))
}

impl<T: StorageEngine> DatabaseGeneration<T> {
    pub(super) fn view<'a>(
        &'a self,
        now: Timestamp,
        tier: ReadTier,
        budget: &'a Budget,
        scan_time: Duration,
    ) -> Result<AppliedView<'a, T>, EngineError> {
        let applied = self.position().revision;
        let (snapshot, dirty) = self.snapshot(tier)?;
        let view = ReadView { storage: &self.storage, snapshot, mode: read_mode(tier) };
        let position = if dirty.is_empty() {
            let tip =
                self.storage.get(Table::Meta, POSITION_KEY, Some(&view.snapshot), view.mode)?;
            decode_tip(tip.as_deref())?.position
        } else {
            self.position()
        };
        Ok(AppliedView { view, dirty, now: now.max(position.stamp), applied, budget, scan_time })
    }
}

impl<T: StorageEngine> EngineSnapshot for AppliedView<'_, T> {
    fn get_many(&self, keys: &[Key]) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError> {
        let dirty: Vec<_> = keys.iter().map(|key| self.dirty.get(key).cloned()).collect();
        self.view.get_many(keys, &dirty, self.now, self.budget, |_| ())
    }

    fn read_range(&self, scan: &RangeQuery) -> Result<ReservedRead<Page>, EngineError> {
        let mut page = self.view.page(scan, self.now, self.budget, self.scan_time)?;
        page.value.applied = self.applied;
        overlay::merge_into_page(&mut page.value, &self.dirty, scan, self.now);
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
        Ok(Box::new(self.0.view(now, ReadTier::Disk, &self.1, self.2)?))
    }
}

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
