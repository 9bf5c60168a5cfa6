//! Chooses the connection that is evicted when all slots are in use. The victim is the
//! longest-waiting connection in the first of these groups that is not empty:
//!
//! 1. Connections that have been idle for `GRACE_PERIOD`. A connection is idle if it has no request
//!    in flight, which includes a connection that has not sent complete request headers.
//! 2. Connections that have been stalled for `GRACE_PERIOD`. A connection is stalled while it waits
//!    for its client in the middle of a request or response.
//! 3. Connections that have been idle for less than `GRACE_PERIOD`.
//!
//! A connection whose request the server is processing is never evicted.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use crate::connection_state::{ConnectionState, Evictability, EvictionReason};

/// How long the result of a scan for eviction candidates is reused. Scanning all connections for
/// each new connection would be too slow.
const SCAN_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) type ConnectionsById = HashMap<u64, Arc<ConnectionState>>;

/// The connections that could be evicted at the time of the last scan.
#[derive(Debug, Default)]
pub(crate) struct EvictionQueue {
    /// Sorted so that the next victim is last.
    candidates: Vec<EvictionCandidate>,
    last_scan: Option<Scan>,
}

/// A connection that a scan found to be evictable. The smallest candidate is evicted first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct EvictionCandidate {
    evictability: Evictability,
    id: u64,
}

#[derive(Debug)]
struct Scan {
    finished_at: Instant,
    candidate_count: usize,
}

impl EvictionQueue {
    /// Returns the ID of the connection to evict, or `None` if all connections are busy.
    pub(crate) fn next_victim(&mut self, connections: &ConnectionsById) -> Option<u64> {
        let victim = match &self.last_scan {
            Some(scan) if scan.finished_at.elapsed() < SCAN_INTERVAL => {
                if scan.candidate_count == 0 {
                    // All connections were busy a moment ago, so a scan is not worth its cost.
                    return None;
                }
                self.pop_victim(connections)
            }
            _ => self.pop_idle_victim(connections),
        };
        if victim.is_some() {
            return victim;
        }

        self.scan(connections);
        self.pop_victim(connections)
    }

    /// Takes the next candidate that has not been active since the scan.
    fn pop_victim(&mut self, connections: &ConnectionsById) -> Option<u64> {
        while let Some(candidate) = self.candidates.pop() {
            if candidate.is_still_inactive(connections) {
                return Some(candidate.id);
            }
        }
        None
    }

    /// Like `pop_victim`, but for an outdated scan. Only its `Idle` candidates are still valid,
    /// because no other connection can have been idle for longer.
    fn pop_idle_victim(&mut self, connections: &ConnectionsById) -> Option<u64> {
        while let Some(candidate) = self.candidates.pop_if(|next| next.is_idle()) {
            if candidate.is_still_inactive(connections) {
                return Some(candidate.id);
            }
        }
        None
    }

    /// Replaces the candidates with the connections that can be evicted now.
    fn scan(&mut self, connections: &ConnectionsById) {
        self.candidates.clear();
        for (&id, state) in connections {
            if let Some(evictability) = state.evictability() {
                self.candidates.push(EvictionCandidate { evictability, id });
            }
        }
        self.candidates.sort_unstable_by(|a, b| b.cmp(a));

        self.last_scan =
            Some(Scan { finished_at: Instant::now(), candidate_count: self.candidates.len() });
    }
}

impl EvictionCandidate {
    fn is_idle(&self) -> bool {
        self.evictability.reason == EvictionReason::Idle
    }

    /// Returns whether the connection is still open and has done nothing since the scan.
    fn is_still_inactive(&self, connections: &ConnectionsById) -> bool {
        let Some(state) = connections.get(&self.id) else { return false };
        state.evictability().is_some_and(|current| current.since == self.evictability.since)
    }
}
