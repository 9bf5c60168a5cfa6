//! `PostgresState`: what reads, writes and the sweeper share.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use kvstore_storage::{Budget, StoreError};
use kvstore_types::{Revision, Timestamp};
use parking_lot::Mutex;
use tokio_postgres::Row;

use super::{
    pool::{Pool, retried},
    read_queue::ReadQueue,
    rows,
    time::DatabaseClock,
};

/// How long a conflict makes more of them likely.
const CONTENTION_WINDOW: Duration = Duration::from_secs(1);

/// What revisions are drawn from: the run of the server, and the sequence, which is another one after a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RevisionSource {
    server: u64,
    sequence: u64,
}

impl RevisionSource {
    /// From a row that `draw.sql` or `clock.sql` gave.
    pub(super) fn from_row(row: &Row) -> Result<Self, StoreError> {
        Ok(Self { server: rows::number(row, 2)?, sequence: rows::number(row, 3)? })
    }
}

/// What reads, writes and the sweeper share.
pub(crate) struct PostgresState {
    pub(super) pool: Pool,
    pub(super) time: Arc<DatabaseClock>,
    pub(super) reads: ReadQueue,
    pub(super) budget: Budget,
    /// How long after its snapshot a write may reach the database.
    pub(super) arrival_max: Duration,
    pub(super) applied: AtomicU64,
    /// The run of the server that answered last: when it was started, in microseconds.
    pub(super) server: AtomicU64,
    /// What revisions may be drawn from.
    pub(super) sources: Mutex<Vec<RevisionSource>>,
    /// When another node last wrote what a group here rested on.
    pub(super) contended: Mutex<Option<Instant>>,
}

impl PostgresState {
    /// The greatest revision that this node has written.
    pub(super) fn applied(&self) -> Revision {
        Revision(self.applied.load(Ordering::Acquire))
    }

    pub(super) fn server(&self) -> u64 {
        self.server.load(Ordering::Acquire)
    }

    pub(super) fn record_server(&self, server: u64) {
        self.server.store(server, Ordering::Release);
    }

    /// Whether other nodes wrote the same keys not long ago.
    pub(super) fn is_contended(&self) -> bool {
        self.contended.lock().is_some_and(|at| at.elapsed() < CONTENTION_WINDOW)
    }

    pub(super) fn record_contention(&self) {
        *self.contended.lock() = Some(Instant::now());
    }

    pub(super) fn record_applied(&self, revision: Revision) {
        self.applied.fetch_max(revision.0, Ordering::AcqRel);
    }

    /// Takes note of what `clock.sql` says of writes.
    pub(super) fn record_writable(&self, clock: &Row) -> Result<(), StoreError> {
        self.pool.record_writable(rows::column(clock, 4)?);
        Ok(())
    }

    /// Makes sure that what expires at this time, which has come, is absent for good. A writer that holds such an entry as live either has
    /// its row already, or reads this time before it commits.
    pub(super) async fn save_expiry(&self, at: Timestamp) -> Result<(), StoreError> {
        if at <= self.time.saved() {
            return Ok(());
        }
        let _guard = self.time.saving.lock().await;
        if at > self.time.saved() {
            let micros = at.as_micros();
            retried!(self, lease => lease.with_timeouts(lease.execute(&lease.statements.save_time, &[&micros])))?;
            self.time.observe_saved(micros);
        }
        Ok(())
    }
}
