//! The slow log, which keeps this node's latest slow requests of both protocols in memory.

use std::{
    collections::VecDeque,
    net::SocketAddr,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use kvstore_types::Timestamp;

use crate::limits::{SLOW_LOG_ENTRIES_MAX, SLOW_LOG_MS_DEFAULT};

/// The description of a request. It has no place for a value or a secret.
#[derive(Debug, Clone)]
pub struct SlowRequest {
    pub protocol: &'static str,
    pub operation: &'static str,
    /// The first key, or the prefix of a range.
    pub key: Option<String>,
    pub client: Option<SocketAddr>,
    pub client_name: Option<String>,
    /// The name of the token.
    pub token: String,
    /// The number of pipelined commands that ran together.
    pub commands: usize,
}

#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct SlowLogEntry {
    pub id: u64,
    /// When the request ended.
    pub time: Timestamp,
    pub duration_micros: u64,
    pub request: SlowRequest,
}

pub struct SlowLog {
    threshold_micros: AtomicU64,
    next_id: AtomicU64,
    entries: Mutex<VecDeque<SlowLogEntry>>,
}

impl Default for SlowLog {
    fn default() -> Self {
        Self {
            threshold_micros: AtomicU64::new(u64::from(SLOW_LOG_MS_DEFAULT) * 1_000),
            next_id: AtomicU64::new(0),
            entries: Mutex::default(),
        }
    }
}

impl SlowLog {
    /// Returns the entries, newest first.
    pub fn entries(&self) -> Vec<SlowLogEntry> {
        self.lock().iter().cloned().collect()
    }

    pub fn clear(&self) {
        self.lock().clear();
    }

    pub fn set_threshold_micros(&self, micros: u64) {
        self.threshold_micros.store(micros, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn threshold_micros(&self) -> u64 {
        self.threshold_micros.load(Ordering::Relaxed)
    }

    #[cold]
    pub(crate) fn add(&self, time: Timestamp, duration_micros: u64, request: SlowRequest) {
        let mut entries = self.lock();
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        entries.truncate(SLOW_LOG_ENTRIES_MAX - 1);
        entries.push_front(SlowLogEntry { id, time, duration_micros, request });
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<SlowLogEntry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
