//! What one connection is doing. Its own task records this, and the connection limit reads it to
//! find a connection to evict.
//!
//! A connection is *busy* while it has a request in flight, and *idle* otherwise. In both cases, it
//! is also *stalled* while the server waits for the client to send or read more data.

use std::{
    net::SocketAddr,
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicU8, Ordering},
    },
    task::Waker,
    time::{Duration, Instant},
};

use tokio::sync::Notify;

use crate::{drop_reason::DropReason, start_time::StartTime};

/// The time that a client has to send or continue a request before its connection becomes a
/// preferred eviction candidate.
pub(crate) const GRACE_PERIOD: Duration = Duration::from_secs(1);
/// A *sweep* is a periodic visit of all connections. A request is slow once this many sweeps have
/// seen it. One sweep would not be enough, because it can happen just after the request arrives.
const SWEEPS_UNTIL_SLOW: u8 = 2;

/// A connection's activity, and whether it has been asked to close.
#[derive(Debug)]
pub struct ConnectionState {
    /// All times are in nanoseconds since this instant.
    epoch: Instant,
    pub(crate) idle_since: StartTime,
    pub(crate) stalled_since: StartTime,

    /// The number of sweeps that have seen the request in flight.
    sweeps: AtomicU8,
    /// The connection's task, which is woken when its request becomes slow.
    pub(crate) task: OnceLock<Waker>,

    is_close_requested: AtomicBool,
    /// Wakes the connection's task when `is_close_requested` is set.
    pub(crate) notify_close: Notify,

    /// The client's address, for `report_drop`.
    pub(crate) peer: OnceLock<SocketAddr>,
    is_drop_reported: AtomicBool,
}

/// Why and since when a connection can be evicted. The fields are compared in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Evictability {
    pub(crate) reason: EvictionReason,
    pub(crate) since: u64,
}

/// The reason why a connection can be evicted. The variants are in eviction order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EvictionReason {
    Idle,
    Stalled,
    /// Idle for less than the grace period.
    RecentlyActive,
}

impl ConnectionState {
    /// Creates the state of a new connection, which is idle.
    pub(crate) fn new(epoch: Instant) -> Self {
        let state = Self {
            epoch,
            idle_since: StartTime::unset(),
            stalled_since: StartTime::unset(),
            sweeps: AtomicU8::new(0),
            task: OnceLock::new(),
            is_close_requested: AtomicBool::new(false),
            notify_close: Notify::new(),
            peer: OnceLock::new(),
            is_drop_reported: AtomicBool::new(false),
        };
        state.mark_idle();
        state
    }

    /// Records that a request has arrived.
    pub(crate) fn mark_busy(&self) {
        self.idle_since.clear();
        self.sweeps.store(0, Ordering::Relaxed);
    }

    /// Records that the response is complete, although part of it may not have been sent yet.
    pub fn mark_idle(&self) {
        self.idle_since.set(self.now());
    }

    /// Records that the connection is blocked until the client sends more of a body or reads more
    /// of a response.
    pub fn mark_stalled(&self) {
        if !self.is_stalled() {
            self.stalled_since.set(self.now());
        }
    }

    /// Records that the client has made progress or that the server is no longer waiting for it.
    pub fn clear_stalled(&self) {
        if self.is_stalled() {
            self.stalled_since.clear();
            // The client was still reading the last response, so the idle time starts only now.
            if self.idle_since.is_set() {
                self.mark_idle();
            }
        }
    }

    /// Returns whether the last response is complete and the server is not waiting for the client
    /// to read it.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.idle_since.is_set() && !self.is_stalled()
    }

    /// Returns whether the server is waiting for the client.
    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled_since.is_set()
    }

    /// Returns how long the connection has had no request in flight, or zero if it has one.
    #[must_use]
    pub fn idle_for(&self) -> Duration {
        match self.idle_since.get() {
            None => Duration::ZERO,
            Some(since) => self.epoch.elapsed().saturating_sub(Duration::from_nanos(since)),
        }
    }

    /// Returns why and since when the connection can be evicted, or `None` if closing it would
    /// interrupt a request.
    pub(crate) fn evictability(&self) -> Option<Evictability> {
        let idle_since = self.idle_since.get();
        let stalled_since = self.stalled_since.get();

        if let Some(since) = stalled_since {
            if !self.is_past_grace_period(since) {
                return None;
            }
            return Some(Evictability { reason: EvictionReason::Stalled, since });
        }

        let since = idle_since?;
        let reason = if self.is_past_grace_period(since) {
            EvictionReason::Idle
        } else {
            EvictionReason::RecentlyActive
        };
        Some(Evictability { reason, since })
    }

    fn is_past_grace_period(&self, since: u64) -> bool {
        self.epoch.elapsed() >= Duration::from_nanos(since) + GRACE_PERIOD
    }

    fn now(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    pub(crate) fn request_close(&self) {
        self.is_close_requested.store(true, Ordering::Release);
        self.notify_close.notify_one();
    }

    pub(crate) fn cancel_close_request(&self) {
        self.is_close_requested.store(false, Ordering::Release);
    }

    pub(crate) fn is_close_requested(&self) -> bool {
        self.is_close_requested.load(Ordering::Acquire)
    }

    /// Counts a sweep against the request in flight, and wakes its task when it becomes slow.
    pub(crate) fn record_sweep(&self) {
        let is_busy = !self.idle_since.is_set();
        if !is_busy || self.is_slow() {
            return;
        }

        let sweeps = self.sweeps.fetch_add(1, Ordering::Relaxed) + 1;
        if sweeps == SWEEPS_UNTIL_SLOW
            && let Some(task) = self.task.get()
        {
            task.wake_by_ref();
        }
    }

    /// Returns whether the request in flight has been running for at least one full
    /// `SWEEP_INTERVAL`.
    pub(crate) fn is_slow(&self) -> bool {
        self.sweeps.load(Ordering::Relaxed) >= SWEEPS_UNTIL_SLOW
    }

    /// Logs and counts that the server closes this connection. Only the first reason is reported.
    #[cold]
    pub fn report_drop(&self, reason: DropReason) {
        if !self.is_drop_reported.swap(true, Ordering::Relaxed) {
            reason.report(self.peer.get().copied());
        }
    }
}
