//! Advances the *saved time*, a timestamp in the database that the store clock of every node never
//! falls behind (see `time.rs`). A reader saves an entry's expiry time before it reports the entry
//! as expired, so that the entry stays expired even if the database's clock is set back.
//!
//! A node runs one such statement at a time. Callers that arrive in the meantime wait, and one
//! further statement saves the latest of their times.

use std::{sync::atomic::Ordering, time::Duration};

use kvstore_storage::StoreError;
use kvstore_types::Timestamp;
use tokio::time::timeout;

use crate::database::{
    errors::query::response_timeout_error, limits::DATABASE_RESPONSE_MS_MAX, pool::retried,
    shared::PostgresState,
};

impl PostgresState {
    /// Advances the saved time to `at`, which must be in the past.
    pub(crate) async fn save_expiry(&self, at: Timestamp) -> Result<(), StoreError> {
        if at <= self.time.saved() {
            return Ok(());
        }

        self.time.requested.fetch_max(at.as_micros(), Ordering::AcqRel);

        // The timeout includes the wait for the running statement, which can block for as long as a
        // synchronous standby is unavailable.
        let limit = Duration::from_millis(DATABASE_RESPONSE_MS_MAX);
        let saved = timeout(limit, self.save_requested_time(at)).await;
        saved.unwrap_or_else(|_| Err(response_timeout_error()))
    }

    async fn save_requested_time(&self, at: Timestamp) -> Result<(), StoreError> {
        let _guard = self.time.saving.lock().await;
        // The statement that this caller waited for may have saved a late enough time.
        if at <= self.time.saved() {
            return Ok(());
        }

        // `requested` is the latest time that any waiting caller needs, and the swap resets it.
        // An earlier caller may have reset it and then failed to save, so `at` is included
        // again.
        let latest_requested = self.time.requested.swap(0, Ordering::AcqRel);
        let micros = latest_requested.max(at.as_micros());
        self.retry_lock_timeouts(|| async {
                retried!(self, pooled => pooled.with_timeouts(pooled.execute(&pooled.statements.save_time, &[&micros])))
            })
            .await?;

        self.time.observe_saved(micros);
        Ok(())
    }
}
