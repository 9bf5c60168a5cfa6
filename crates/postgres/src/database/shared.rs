//! Defines `PostgresState`, which is shared by reads, writes and the expiry sweeper.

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
    pool::{ConnectionPool, retried},
    read_queue::ReadQueue,
    rows,
    time::PostgresStoreClock,
};

/// How long after a conflict further conflicts are considered likely.
const CONTENTION_WINDOW: Duration = Duration::from_secs(1);

/// Identifies where revisions are allocated. It consists of the server incarnation and the OID of
/// the sequence. The OID changes when a dump is restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RevisionSource {
    server: u64,
    sequence: u64,
}

impl RevisionSource {
    /// Reads the source from a row returned by `allocate_revisions.sql` or `clock.sql`.
    pub(super) fn from_row(row: &Row) -> Result<Self, StoreError> {
        Ok(Self { server: rows::number(row, 2)?, sequence: rows::number(row, 3)? })
    }
}

pub(crate) struct PostgresState {
    pub(super) pool: ConnectionPool,
    pub(super) time: Arc<PostgresStoreClock>,
    pub(super) reads: ReadQueue,
    pub(super) budget: Budget,
    /// The maximum time between reading a write's snapshot and the write's arrival at the database.
    pub(super) arrival_max: Duration,
    pub(super) applied: AtomicU64,
    /// The incarnation of the server that responded last, which is its start time in microseconds.
    pub(super) server: AtomicU64,
    /// The sources that have been verified never to reissue a revision.
    pub(super) sources: Mutex<Vec<RevisionSource>>,
    /// When a group on this node last conflicted with another node.
    pub(super) last_conflict_at: Mutex<Option<Instant>>,
}

impl PostgresState {
    /// Returns the highest revision that this node has written.
    pub(super) fn applied(&self) -> Revision {
        Revision(self.applied.load(Ordering::Acquire))
    }

    pub(super) fn server(&self) -> u64 {
        self.server.load(Ordering::Acquire)
    }

    pub(super) fn record_server(&self, server: u64) {
        self.server.store(server, Ordering::Release);
    }

    /// Returns whether other nodes have recently written the same keys.
    pub(super) fn is_contended(&self) -> bool {
        self.last_conflict_at.lock().is_some_and(|at| at.elapsed() < CONTENTION_WINDOW)
    }

    pub(super) fn record_contention(&self) {
        *self.last_conflict_at.lock() = Some(Instant::now());
    }

    pub(super) fn record_applied(&self, revision: Revision) {
        self.applied.fetch_max(revision.0, Ordering::AcqRel);
    }

    /// Records whether the database accepts writes, according to a row from `clock.sql`.
    pub(super) fn record_writable(&self, clock: &Row) -> Result<(), StoreError> {
        self.pool.record_writable(rows::column(clock, 4)?);
        Ok(())
    }

    /// Saves the time `at`, which must be in the past, so that entries that expired by then stay
    /// expired. A writer that treats such an entry as live has either locked its row already or
    /// reads the saved time before it commits.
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
