//! `Availability`: whether the database can be reached, and whether it takes writes, as its last
//! answers showed. It is for health and the log: no request asks it.

use std::{
    fmt::Display,
    sync::atomic::{AtomicBool, Ordering},
};

use kvstore_storage::StoreState;

/// How the database was found last.
#[derive(Debug, Default)]
pub(super) struct Availability {
    is_unreachable: AtomicBool,
    is_read_only: AtomicBool,
}

impl Availability {
    /// It answered, be it with an error.
    pub(super) fn record_response(&self) {
        // Mostly it is known: a store for each answer would cost more than a look.
        if self.is_unreachable.load(Ordering::Acquire)
            && self.is_unreachable.swap(false, Ordering::AcqRel)
        {
            tracing::info!("the database can be reached");
        }
    }

    /// No connection could be made.
    pub(super) fn record_connect_failure(&self, reason: &dyn Display) {
        if !self.is_unreachable.swap(true, Ordering::AcqRel) {
            tracing::warn!(%reason, "the database can't be reached; requests get 503 until it can");
        }
    }

    pub(super) fn accepts_writes(&self, accepts_writes: bool) {
        if self.is_read_only.swap(!accepts_writes, Ordering::AcqRel) != accepts_writes {
            return;
        }
        if accepts_writes {
            tracing::info!("the database takes writes again");
        } else {
            tracing::warn!(
                "the database is read-only: reads are served, and writes get 503 until it takes them"
            );
        }
    }

    pub(super) fn is_read_only(&self) -> bool {
        self.is_read_only.load(Ordering::Acquire)
    }

    pub(super) fn state(&self) -> StoreState {
        if self.is_unreachable.load(Ordering::Acquire) {
            StoreState::Unreachable
        } else if self.is_read_only() {
            StoreState::ReadOnly
        } else {
            StoreState::Ready
        }
    }
}
