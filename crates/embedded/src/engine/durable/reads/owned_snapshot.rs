//! A snapshot that keeps its database open, so that it can outlive the call that created it. It
//! wraps a view from `snapshot.rs`, which only borrows the database.

use std::{sync::Arc, time::Duration};

use kvstore_storage::{Budget, EngineError, ReservedRead};
use kvstore_types::{Entry, Key, Page, RangeQuery, Timestamp};

use super::snapshot::{AppliedView, ViewScope};
use crate::{
    engine::{EngineSnapshot, durable::database::DatabaseGeneration},
    read_tier::ReadTier,
    tables::StorageEngine,
};

/// The data that a snapshot borrows from.
pub(crate) struct SnapshotSource<T> {
    pub(crate) database: Arc<DatabaseGeneration<T>>,
    /// The budget for the snapshot's responses.
    pub(crate) budget: Budget,
    /// The time limit for a page.
    pub(crate) scan_time: Duration,
}

/// Takes a snapshot that keeps its database open.
pub(crate) fn owned_snapshot<T: StorageEngine>(
    owner: SnapshotSource<T>,
    now: Timestamp,
) -> Result<Arc<dyn EngineSnapshot>, EngineError> {
    Ok(Arc::new(OwnedSnapshot::try_new(Box::new(owner), |owner| owner.view(now))?))
}

type BorrowedSnapshot<'a> = Box<dyn EngineSnapshot + 'a>;

/// Hides the type of the storage engine, because `self_cell` does not support type parameters.
trait SnapshotOwner: Send + Sync {
    fn view(&self, now: Timestamp) -> Result<BorrowedSnapshot<'_>, EngineError>;
}

impl<T: StorageEngine> SnapshotOwner for SnapshotSource<T> {
    fn view(&self, now: Timestamp) -> Result<BorrowedSnapshot<'_>, EngineError> {
        let view = AppliedView::new(
            &self.database,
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
    fn time(&self) -> Timestamp {
        self.borrow_dependent().time()
    }

    fn get_many(
        &self,
        keys: &[Key],
        value_count: usize,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError> {
        self.borrow_dependent().get_many(keys, value_count)
    }

    fn read_range(&self, scan: &RangeQuery) -> Result<ReservedRead<Page>, EngineError> {
        self.borrow_dependent().read_range(scan)
    }
}
