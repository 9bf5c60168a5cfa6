//! Defines `PoolState`, which holds what the connections of a pool have learned about the database,
//! and decides when all of them must be replaced.
//!
//! Each connection remembers the pool's *generation* from the time when it was opened. Advancing the
//! generation invalidates all existing connections.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::{availability::DatabaseAvailability, features::DatabaseFeatures};

pub(super) struct PoolState {
    pub(super) availability: DatabaseAvailability,
    pub(super) features: DatabaseFeatures,
    generation: AtomicU64,
    /// The server incarnations seen so far, as their start times in microseconds.
    servers: Mutex<Vec<i64>>,
}

impl PoolState {
    pub(super) fn new(worker: Option<String>) -> Self {
        Self {
            availability: DatabaseAvailability::new(worker),
            features: DatabaseFeatures::new(),
            generation: AtomicU64::new(0),
            servers: Mutex::default(),
        }
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Invalidates all existing connections. Each one is closed once it is no longer in use.
    pub(super) fn invalidate_all(&self) {
        self.generation.fetch_add(1, Ordering::AcqRel);
    }

    /// Invalidates existing connections if `server` has not been seen before, and returns the new
    /// generation. An unseen incarnation is a new primary or a restarted server, and the old
    /// primary may still respond if it was not shut down. All incarnations are remembered, so that
    /// connections are not invalidated repeatedly if several servers accept writes at the same
    /// time.
    pub(super) fn invalidate_if_new_server(&self, server: i64) -> Option<u64> {
        let mut servers = self.servers.lock();
        if servers.contains(&server) {
            return None;
        }

        servers.push(server);
        let is_first_server = servers.len() == 1;
        if is_first_server {
            return None;
        }

        let previous_generation = self.generation.fetch_add(1, Ordering::AcqRel);
        Some(previous_generation + 1)
    }
}
