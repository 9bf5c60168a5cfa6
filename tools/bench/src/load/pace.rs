//! Schedules requests. A closed loop sends a request as soon as a connection is free, and an open
//! loop sends at a fixed rate. Open-loop latencies are measured from the intended send time, which
//! avoids coordinated omission.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

/// Closed-loop or open-loop load.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum LoadPacing {
    /// A closed loop, in which each connection sends its next request after the previous response.
    /// Latency is measured from the send time.
    Closed,
    /// An open loop with this many requests per second. Latency is measured from the intended send
    /// time, so a stall is charged to every request that it delays and not only to the one in
    /// flight. This avoids coordinated omission (Gil Tene, "How NOT to Measure Latency").
    Open(f64),
}

/// When to send the next request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NextSend {
    /// The request is due now. Contains its intended send time.
    Due(Instant),
    /// The request is due at this later time.
    Later(Instant),
    /// There are no more requests.
    Never,
}

impl LoadPacing {
    /// Returns when to send request `number` in a run that ends at `stop`.
    pub(super) fn next(self, number: u64, now: Instant, stop: &RunDeadline) -> NextSend {
        match self {
            _ if number >= stop.requests_max => NextSend::Never,
            Self::Closed if stop.is_past(now) => NextSend::Never,
            Self::Closed => NextSend::Due(now),
            Self::Open(per_second) => {
                let due = stop.start + Duration::from_secs_f64(number as f64 / per_second);
                match (stop.is_past(due), due <= now) {
                    (true, _) => NextSend::Never,
                    (false, true) => NextSend::Due(due),
                    (false, false) => NextSend::Later(due),
                }
            }
        }
    }
}

/// The end of a run. A request that was scheduled before the end is still sent, even if it is late.
#[derive(Debug, Clone)]
pub(crate) struct RunDeadline {
    start: Instant,
    limit_nanos: u64,
    end_nanos: Arc<AtomicU64>,
    requests_max: u64,
}

impl RunDeadline {
    /// Starts a run that ends after `limit`, or when [`RunDeadline::stop_now`] is called.
    pub(crate) fn after(limit: Duration) -> Self {
        Self::after_requests(limit, u64::MAX)
    }

    /// Starts a run that also ends after `requests_max` requests.
    pub(crate) fn after_requests(limit: Duration, requests_max: u64) -> Self {
        let limit_nanos = nanos(limit);
        Self {
            start: Instant::now(),
            limit_nanos,
            end_nanos: Arc::new(AtomicU64::new(limit_nanos)),
            requests_max,
        }
    }

    /// Returns a copy whose clock starts now, so that the time spent connecting is not part of the
    /// run.
    pub(super) fn restarted(&self) -> Self {
        Self { start: Instant::now(), ..self.clone() }
    }

    /// Ends the run immediately.
    pub(crate) fn stop_now(&self) {
        self.end_nanos.fetch_min(nanos(self.start.elapsed()), Ordering::Relaxed);
    }

    /// Returns whether the run is over at time `at`.
    pub(crate) fn is_past(&self, at: Instant) -> bool {
        nanos(at.saturating_duration_since(self.start)) >= self.end_nanos.load(Ordering::Relaxed)
    }

    /// Extends the run to twice the time between its start and `from`. Returns `false` and changes
    /// nothing if the run was already extended or if [`RunDeadline::stop_now`] ended it.
    pub(super) fn extend(&self, from: Instant) -> bool {
        let end = nanos(from.saturating_duration_since(self.start)).saturating_mul(2);
        self.end_nanos
            .compare_exchange(self.limit_nanos, end, Ordering::Relaxed, Ordering::Relaxed)
            .is_ok()
    }

    /// Returns the planned duration of the run.
    pub(super) fn planned(&self) -> Duration {
        Duration::from_nanos(self.end_nanos.load(Ordering::Relaxed))
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_loop_schedule_is_independent_of_delays() {
        let stop = RunDeadline::after(Duration::from_secs(1));
        let at = |millis| stop.start + Duration::from_millis(millis);
        let pace = LoadPacing::Open(100.0);
        assert_eq!(pace.next(5, at(300), &stop), NextSend::Due(at(50)));
        assert_eq!(pace.next(40, at(300), &stop), NextSend::Later(at(400)));
        assert_eq!(
            pace.next(99, at(5_000), &stop),
            NextSend::Due(at(990)),
            "a request scheduled before the end should be sent even if it is late"
        );
        assert_eq!(pace.next(100, at(300), &stop), NextSend::Never);
    }

    #[test]
    fn closed_loop_sends_until_the_deadline() {
        let stop = RunDeadline::after(Duration::from_secs(1));
        let at = |millis| stop.start + Duration::from_millis(millis);
        assert_eq!(LoadPacing::Closed.next(7, at(999), &stop), NextSend::Due(at(999)));
        assert_eq!(LoadPacing::Closed.next(7, at(1_000), &stop), NextSend::Never);
        stop.stop_now();
        assert_eq!(LoadPacing::Closed.next(7, at(999), &stop), NextSend::Never);
    }

    #[test]
    fn expired_run_can_be_extended_but_stopped_run_cannot() {
        let stop = RunDeadline::after(Duration::from_secs(1));
        let at = |millis| stop.start + Duration::from_millis(millis);
        assert!(stop.extend(at(1_500)));
        assert!(
            !stop.is_past(at(2_999)) && stop.is_past(at(3_000)),
            "the run should be extended to twice its elapsed time"
        );
        let stop = RunDeadline::after(Duration::from_secs(1));
        stop.stop_now();
        assert!(!stop.extend(stop.start + Duration::from_millis(1_500)));
        assert!(
            stop.is_past(stop.start + Duration::from_millis(1_500)),
            "a stopped run should not be extended"
        );
    }
}
