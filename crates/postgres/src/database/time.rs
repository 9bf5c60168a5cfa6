//! Store time over a database: its clock, which is one for all nodes, but never before the *saved time*, which is in the database.
//!
//! A clock may be set back. What somebody was told to have expired must stay absent then, on every node; and what is written after that
//! must live as long as it was promised, on every node. So no node goes by the greatest time that it has seen itself. It saves an expiry
//! before it tells it (`Shared::expire`), and statements that decide about writes read the saved time beside the clock.

use std::sync::{
    Arc,
    atomic::{AtomicI64, Ordering},
};

use kvstore_storage::{Clock, StoreError};
use kvstore_types::Timestamp;
use tokio_postgres::Row;

use super::rows;

#[derive(Clone)]
pub(crate) enum TimeSource {
    /// The database's clock, read by the statements themselves.
    Database,
    /// A clock that stands in for it, read when the answer of a statement is there: for tests.
    Injected(Arc<dyn Clock>),
}

/// Store time at a statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClockReading {
    pub(super) at: Timestamp,
    /// What had expired by then is absent for good.
    pub(super) saved: Timestamp,
}

/// Store time, with the saved time as far as this node knows it.
pub(super) struct DatabaseClock {
    source: TimeSource,
    saved: AtomicI64,
    pub(super) saving: tokio::sync::Mutex<()>,
}

impl DatabaseClock {
    pub(super) fn new(source: TimeSource) -> Self {
        Self { source, saved: AtomicI64::new(0), saving: tokio::sync::Mutex::default() }
    }

    /// The time of a statement that read this from the database's clock, in microseconds.
    pub(super) fn at(&self, database: i64) -> ClockReading {
        let clock = match &self.source {
            TimeSource::Database => Timestamp::from_micros(database),
            TimeSource::Injected(clock) => clock.now(),
        };
        let saved = self.saved();
        ClockReading { at: clock.max(saved), saved }
    }

    /// The time of a statement that read the clock into this column, and the saved time into the next.
    pub(super) fn read(&self, row: &Row, column: usize) -> Result<ClockReading, StoreError> {
        self.observe_saved(rows::column(row, column + 1)?);
        Ok(self.at(rows::column(row, column)?))
    }

    /// Takes note of a time that was saved.
    pub(super) fn observe_saved(&self, micros: i64) {
        self.saved.fetch_max(micros, Ordering::AcqRel);
    }

    pub(super) fn saved(&self) -> Timestamp {
        Timestamp::from_micros(self.saved.load(Ordering::Acquire))
    }
}
