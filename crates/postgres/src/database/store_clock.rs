//! The store clock of the PostgreSQL backend. It is the database's clock, which all nodes share,
//! but it is never earlier than the *saved time*, a timestamp that is stored in the database.
//!
//! The database's clock may be set back. An entry that a client has seen as expired must then stay
//! expired on every node, and entries written afterwards must live for their full TTL on every
//! node. A node therefore cannot rely on the highest time that it has seen itself. Instead, it
//! raises the saved time to an expiry time before it reports the expiry
//! (`ExpiryConfirmer::save_expiry`), and statements used for writes read the saved time together
//! with the clock.
//!
//! TTLs must also keep running out. The nodes therefore save the time once a second
//! (`expiry/clock_keeper.rs`), and the store clock continues from the saved time at two thirds of the
//! normal speed until the database's clock has caught up. At half speed, the unsaved second would make
//! a TTL last more than twice as long.
//!
//! Each write gives a row a later timestamp than it had before, even if the database's clock was
//! set back. A row's timestamp can therefore be ahead of the store clock. That does not make other
//! rows expire early, because row timestamps never advance the store clock.
//!
//! The Redis protocol needs the time without a query, for example to compute a remaining TTL. For
//! that purpose, a node estimates the database's clock from its last reading and the time that has
//! passed since, without using its own wall clock.

use std::sync::{
    Arc,
    atomic::{AtomicI64, Ordering},
};

use kvstore_storage::{Clock, StoreError, SystemClock};
use kvstore_types::Timestamp;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_postgres::Row;

use super::{
    limits::CLOCK_UNSAVED_MICROS_MAX,
    pool::{ConnectionPool, retried},
    rows::{self, CLOCK_MICROS},
};
use crate::boot_instant::BootInstant;

/// The column of `clock.sql` that tells whether the database accepts writes.
const CLOCK_IS_WRITABLE: usize = 4;

#[derive(Clone)]
pub(crate) enum TimeSource {
    /// The database's clock, which the statements themselves read.
    Database,
    /// A substitute clock for tests, which is read when a statement's response arrives.
    Injected(Arc<dyn Clock>),
}

/// The store clock at the time of a statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClockReading {
    pub(super) at: Timestamp,
    /// Entries that had expired by the saved time are permanently expired.
    pub(super) saved: Timestamp,
}

/// The store clock, with the latest saved time that this node knows.
pub(super) struct PostgresStoreClock {
    source: TimeSource,
    saved: AtomicI64,
    /// The store clock is never earlier than this number plus `slow_micros`.
    floor_offset: AtomicI64,
    /// The time of a write that was far ahead of the saved time, and the signal to save it.
    unsaved: AtomicI64,
    has_unsaved: Notify,
    /// The estimate of the database's clock at one instant, in microseconds.
    estimate: Mutex<Option<(BootInstant, i64)>>,
}

impl PostgresStoreClock {
    pub(super) fn new(source: TimeSource) -> Self {
        Self {
            source,
            saved: AtomicI64::new(0),
            floor_offset: AtomicI64::new(i64::MIN),
            unsaved: AtomicI64::new(0),
            has_unsaved: Notify::new(),
            estimate: Mutex::default(),
        }
    }

    /// Returns the store clock for a statement, given the reading of the database's clock that it
    /// returned, in microseconds.
    pub(super) fn at(&self, database_micros: i64) -> ClockReading {
        let saved = self.saved();
        let floor = self.floor_offset.load(Ordering::Acquire).saturating_add(self.slow_micros());
        let at = self.source_time(database_micros).max(Timestamp::from_micros(floor)).max(saved);
        ClockReading { at, saved }
    }

    /// Returns the time that the store clock follows unless it is ahead.
    pub(super) fn source_time(&self, database_micros: i64) -> Timestamp {
        match &self.source {
            TimeSource::Database => Timestamp::from_micros(database_micros),
            TimeSource::Injected(clock) => clock.now(),
        }
    }

    /// Returns the store clock from a row that has the database's clock in `column` and the saved
    /// time in the next column.
    pub(super) fn read(&self, row: &Row, column: usize) -> Result<ClockReading, StoreError> {
        let saved_column = column + 1;
        self.observe_saved(rows::column(row, saved_column)?);
        Ok(self.at(rows::column(row, column)?))
    }

    /// Estimates the current store clock. Returns `None` before the first reading.
    pub(super) fn estimate(&self) -> Option<Timestamp> {
        let estimate = *self.estimate.lock();
        let (estimated_at, micros) = estimate?;

        let database_micros = micros.saturating_add(rows::micros(estimated_at.elapsed()));
        Some(self.at(database_micros).at)
    }

    /// Returns how far the store clock is ahead of this machine's system clock.
    pub(super) fn ahead_micros(&self) -> i64 {
        let system_time = match &self.source {
            TimeSource::Database => SystemClock::default().wall(),
            TimeSource::Injected(clock) => clock.wall(),
        };
        self.estimate().map_or(0, |now| now.as_micros().saturating_sub(system_time.as_micros()))
    }

    /// Runs `clock.sql` and returns its row. Also updates the estimate of the database's clock, and
    /// records whether the database accepts writes.
    pub(super) async fn query(&self, pool: &ConnectionPool) -> Result<Row, StoreError> {
        let sent_at = BootInstant::now();
        let row = retried!(pool, pooled => pooled.query_one(&pooled.statements.clock, &[]))?;

        // The clocks of Citus workers differ slightly, so the estimate follows only the coordinator.
        if !pool.is_for_shard() {
            self.observe_clock(rows::column(&row, CLOCK_MICROS)?, sent_at);
        }
        pool.record_writable(rows::column(&row, CLOCK_IS_WRITABLE)?);
        Ok(row)
    }

    /// Corrects the estimate with a reading from a query that was sent at `sent_at`. The database's
    /// clock must now be between `reading` and `reading` plus the query's duration. The estimate
    /// changes only if it is outside that range, so a slow query does not disturb a good estimate.
    fn observe_clock(&self, reading: i64, sent_at: BootInstant) {
        let now = BootInstant::now();
        let mut estimate = self.estimate.lock();

        let expected = match *estimate {
            Some((estimated_at, micros)) => {
                micros.saturating_add(rows::micros(estimated_at.until(now)))
            }
            None => reading,
        };
        let latest = reading.saturating_add(rows::micros(sent_at.until(now)));
        *estimate = Some((now, expected.clamp(reading, latest)));
    }

    /// Records a saved time.
    pub(super) fn observe_saved(&self, micros: i64) {
        self.saved.fetch_max(micros, Ordering::AcqRel);
        self.floor_offset.fetch_max(micros.saturating_sub(self.slow_micros()), Ordering::AcqRel);
    }

    pub(super) fn saved(&self) -> Timestamp {
        Timestamp::from_micros(self.saved.load(Ordering::Acquire))
    }

    /// Has the time of a write saved at once after a jump, which may be corrected within the second.
    /// The reading must not come from a Citus worker, whose clock affects only its own keys.
    pub(super) fn observe_write(&self, now: ClockReading) {
        if now.at.as_micros().saturating_sub(now.saved.as_micros()) > CLOCK_UNSAVED_MICROS_MAX {
            self.unsaved.fetch_max(now.at.as_micros(), Ordering::AcqRel);
            self.has_unsaved.notify_one();
        }
    }

    /// Waits until `observe_write` has found a time to save, and returns it.
    pub(super) async fn unsaved_write(&self) -> Timestamp {
        self.has_unsaved.notified().await;
        Timestamp::from_micros(self.unsaved.swap(0, Ordering::AcqRel))
    }

    /// Reads a clock that has an arbitrary start, and runs at two thirds of the normal speed.
    fn slow_micros(&self) -> i64 {
        let micros = match &self.source {
            TimeSource::Database => rows::micros(BootInstant::default().elapsed()),
            TimeSource::Injected(clock) => clock.now().as_micros(),
        };
        micros / 3 * 2
    }
}
