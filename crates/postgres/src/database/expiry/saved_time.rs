//! Advances the saved time of the store clock (`store_clock.rs`).

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use kvstore_storage::StoreError;
use kvstore_types::Timestamp;
use tokio::time::timeout;

use crate::database::{
    errors::query::response_timeout_error,
    limits::DATABASE_RESPONSE_MS_MAX,
    pool::{ConnectionPool, pooling_mode::TransactionKind, retried},
    store_clock::PostgresStoreClock,
};

pub(crate) struct SavedTime {
    pool: Arc<ConnectionPool>,
    clock: Arc<PostgresStoreClock>,
    /// The latest time that a reader is waiting to have saved.
    requested_time: AtomicI64,
    /// Held while a statement raises the saved time.
    saving: tokio::sync::Mutex<()>,
}

impl SavedTime {
    pub(crate) fn new(pool: &Arc<ConnectionPool>, clock: &Arc<PostgresStoreClock>) -> Self {
        Self {
            pool: Arc::clone(pool),
            clock: Arc::clone(clock),
            requested_time: AtomicI64::new(0),
            saving: tokio::sync::Mutex::default(),
        }
    }

    /// Advances the saved time to `at`, which must be in the past.
    ///
    /// A node runs one such statement at a time. Callers that arrive in the meantime wait, and one
    /// further statement saves the latest of their times.
    pub(super) async fn advance(&self, at: Timestamp) -> Result<(), StoreError> {
        if at <= self.clock.saved() {
            return Ok(());
        }

        self.requested_time.fetch_max(at.as_micros(), Ordering::AcqRel);

        // The timeout includes the wait for the running statement, which can block for as long as a
        // synchronous standby is unavailable.
        let limit = Duration::from_millis(DATABASE_RESPONSE_MS_MAX);
        let saved = timeout(limit, self.save_requested_time(at)).await;
        saved.unwrap_or_else(|_| Err(response_timeout_error()))
    }

    async fn save_requested_time(&self, at: Timestamp) -> Result<(), StoreError> {
        let _guard = self.saving.lock().await;
        // The statement that this caller waited for may have saved a late enough time.
        if at <= self.clock.saved() {
            return Ok(());
        }

        // `requested_time` is the latest time that any waiting caller needs, and the swap resets it.
        // An earlier caller may have reset it and then failed to save, so `at` is included
        // again.
        let latest_requested = self.requested_time.swap(0, Ordering::AcqRel);
        let micros = latest_requested.max(at.as_micros());
        self.pool.retry_lock_timeouts(|| self.save(micros)).await?;

        self.clock.observe_saved(micros);
        Ok(())
    }

    async fn save(&self, micros: i64) -> Result<u64, StoreError> {
        retried!(self.pool, pooled => pooled.with_session_settings(
            TransactionKind::Write,
            pooled.execute(&pooled.statements.save_time, &[&micros]),
        ))
    }
}
