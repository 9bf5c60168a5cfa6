//! Defines `DatabaseFeatures`, which records the optional features that the database has. An
//! operator can change them while a node is running.

use std::sync::atomic::{AtomicBool, Ordering};

pub(crate) struct DatabaseFeatures {
    is_distributed: AtomicBool,
    is_feed_on: AtomicBool,
}

impl DatabaseFeatures {
    pub(super) const fn new() -> Self {
        Self { is_distributed: AtomicBool::new(false), is_feed_on: AtomicBool::new(true) }
    }

    /// Returns whether any connection has found that Citus has sharded the table.
    pub(crate) fn is_distributed(&self) -> bool {
        self.is_distributed.load(Ordering::Acquire)
    }

    pub(super) fn record_distributed(&self) {
        let was_distributed = self.is_distributed.swap(true, Ordering::AcqRel);
        if !was_distributed {
            tracing::info!("the table is distributed, so multi-key reads do not share a snapshot");
        }
    }

    /// Returns whether the change feed's triggers existed when this node last checked.
    pub(crate) fn is_feed_on(&self) -> bool {
        self.is_feed_on.load(Ordering::Acquire)
    }

    pub(crate) fn record_feed_on(&self, is_on: bool) {
        self.is_feed_on.store(is_on, Ordering::Release);
    }
}
