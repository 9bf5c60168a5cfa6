//! Moves the clients of a stopping node to other nodes, at moments at which they can reconnect.
//!
//! Libraries reconnect if they find a closed connection before they send a command, and workers
//! reconnect if a blocking command fails. Any other command that loses its connection raises an
//! error, on which some workers exit. A connection is therefore closed at its next blocking command
//! or pause, instead of between two commands that follow each other closely.

use std::sync::atomic::{AtomicU8, Ordering};

use crate::limits::STOP_QUIET_TICKS;

/// Counts intervals of `STOP_TICK`, so that a connection needs no timer to measure a pause.
#[derive(Default)]
pub(crate) struct PlannedStop {
    ticks: AtomicU8,
}

impl PlannedStop {
    /// Returns the current tick, which is 0 until the stop has begun.
    pub(crate) fn now(&self) -> u8 {
        self.ticks.load(Ordering::Relaxed)
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.now() > 0
    }

    /// Returns whether a connection that last replied at tick `active_at` must be closed.
    pub(crate) fn releases(&self, active_at: u8) -> bool {
        self.now().saturating_sub(active_at) >= STOP_QUIET_TICKS
    }

    /// The caller must wake all connections afterwards.
    pub(crate) fn tick(&self) {
        self.ticks.store(self.now().saturating_add(1), Ordering::Relaxed);
    }
}
