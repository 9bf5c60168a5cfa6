//! Tracks whether the database is reachable and accepts writes, based on its most recent responses.
//! Health checks report this state, and some background jobs consult it. No request is rejected
//! because of this state alone.

use std::{
    fmt::Display,
    sync::atomic::{AtomicBool, Ordering},
};

use kvstore_storage::StoreState;

/// The problem that is reported while commits cannot finish.
pub(crate) const NO_STANDBY: &str = "the database waits for a synchronous standby that is missing \
    or not responding, so writes get 504; restore the standby, or change synchronous_standby_names";

/// The most recently observed state of the database.
#[derive(Debug, Default)]
pub(crate) struct DatabaseAvailability {
    /// The address for the log, if this is the state of a Citus worker.
    worker: Option<String>,
    is_unreachable: AtomicBool,
    is_read_only: AtomicBool,
    lacks_standby: AtomicBool,
    /// Whether the database's permissions hide rows from this node's role (`row_security.rs`).
    hides_rows: AtomicBool,
}

impl DatabaseAvailability {
    pub(super) fn new(worker: Option<String>) -> Self {
        Self { worker, ..Self::default() }
    }

    /// Records that the database responded, even if it returned an error.
    pub(super) fn record_response(&self) {
        // The flag is usually clear already, so load it first to avoid an atomic write for every
        // response.
        if !self.is_unreachable.load(Ordering::Acquire) {
            return;
        }

        let was_unreachable = self.is_unreachable.swap(false, Ordering::AcqRel);
        if was_unreachable {
            tracing::info!(worker = self.worker, "the database is reachable");
        }
    }

    /// Records that a connection could not be established.
    pub(super) fn record_connect_failure(&self, reason: &dyn Display) {
        let was_unreachable = self.is_unreachable.swap(true, Ordering::AcqRel);
        if !was_unreachable {
            tracing::warn!(%reason, worker = self.worker, "the database is unreachable; requests \
                fail with 503 until it is reachable again");
        }
    }

    pub(crate) fn record_writable(&self, accepts_writes: bool) {
        let is_read_only = !accepts_writes;
        let was_read_only = self.is_read_only.swap(is_read_only, Ordering::AcqRel);
        if was_read_only == is_read_only {
            return;
        }

        if accepts_writes {
            tracing::info!(worker = self.worker, "the database accepts writes again");
        } else {
            tracing::warn!(
                worker = self.worker,
                "the database is read-only; reads are served, but writes fail with 503 until it \
                 accepts writes again"
            );
        }
    }

    pub(crate) fn record_standby(&self, is_missing: bool) {
        let was_missing = self.lacks_standby.swap(is_missing, Ordering::AcqRel);
        if was_missing == is_missing {
            return;
        }

        if is_missing {
            tracing::warn!("{NO_STANDBY}");
        } else {
            tracing::info!("the database no longer waits for a standby");
        }
    }

    pub(super) fn record_hidden_rows(&self, are_hidden: bool) {
        self.hides_rows.store(are_hidden, Ordering::Release);
    }

    pub(crate) fn hides_rows(&self) -> bool {
        self.hides_rows.load(Ordering::Acquire)
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.is_read_only.load(Ordering::Acquire)
    }

    pub(crate) fn state(&self) -> StoreState {
        if self.is_unreachable.load(Ordering::Acquire) || self.hides_rows() {
            StoreState::Unreachable
        } else if self.is_read_only() {
            StoreState::ReadOnly
        } else if self.lacks_standby.load(Ordering::Acquire) {
            StoreState::Stalled
        } else {
            StoreState::Ready
        }
    }
}

/// Warns about the first server that is found not to sync.
pub(crate) fn report_fsync_off(server: &str) {
    static REPORTED: std::sync::Once = std::sync::Once::new();
    REPORTED.call_once(|| {
        tracing::warn!(
            "{server} runs with fsync off, so a crash of its machine can lose acknowledged writes \
             or all data"
        );
    });
}
