//! Schedules operations for closed-loop and open-loop load, and decides when the benchmark ends.
//!
//! In a closed loop, each connection starts an operation when its previous one completes. A stalled
//! server therefore receives fewer requests, and few operations observe the stall. In an open loop,
//! operations are scheduled at a fixed rate regardless of the server's speed. Latency is measured
//! from the scheduled time, so it includes the wait for a free connection. This avoids coordinated
//! omission (Gil Tene, "How NOT to Measure Latency").
//!
//! Each connection has one worker task, which calls `next` before every operation.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::Context;

use super::backlog::Backlog;

/// How long after the time limit overdue operations may still be sent.
const GRACE_PERIOD: Duration = Duration::from_secs(10);
/// The longest time that the pacing thread sleeps at once.
const SLEEP_MAX: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RunLimit {
    Operations(u64),
    Time(Duration),
}

/// The operation schedule of one benchmark run.
#[derive(Debug)]
pub(super) struct Pacer {
    start: Instant,
    limit: RunLimit,
    /// Operations per second in an open loop, or `None` in a closed loop.
    rate: Option<f64>,
    /// The number of the next operation, counting from 0.
    next_number: AtomicU64,
    /// The operations of an open loop whose scheduled time has come. In both kinds of loop, closing
    /// the backlog stops the run.
    backlog: Backlog,
}

impl Pacer {
    /// Starts the schedule. In an open loop, a dedicated thread keeps the schedule, because
    /// Tokio's timer has only millisecond resolution.
    pub(super) fn start(
        limit: RunLimit,
        rate: Option<f64>,
        workers: usize,
    ) -> anyhow::Result<Arc<Self>> {
        let pacer = Arc::new(Self {
            start: Instant::now(),
            limit,
            rate,
            next_number: AtomicU64::new(0),
            backlog: Backlog::new(),
        });

        if let Some(rate) = rate {
            let pacer = Arc::clone(&pacer);
            thread::Builder::new()
                .name("pace".into())
                .spawn(move || pacer.run_schedule(rate, workers))
                .context("failed to start the pacing thread")?;
        }
        Ok(pacer)
    }

    /// Waits for the next operation and returns the time from which its latency is measured.
    /// Returns `None` when the run is over.
    pub(super) async fn next(&self) -> Option<Instant> {
        match self.rate {
            Some(rate) => self.next_in_open_loop(rate).await,
            None => self.next_in_closed_loop(),
        }
    }

    fn next_in_closed_loop(&self) -> Option<Instant> {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let is_over = self.is_over(number, self.start.elapsed());
        if is_over { None } else { Some(Instant::now()) }
    }

    async fn next_in_open_loop(&self, rate: f64) -> Option<Instant> {
        self.backlog.wait_for_operation().await.ok()?;

        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let scheduled = scheduled_offset(number, rate);
        if self.is_over(number, scheduled) || self.is_past_grace_period() {
            return None;
        }

        self.backlog.count_as_sent();
        Some(self.start + scheduled)
    }

    /// Prevents any further operations from starting.
    pub(super) fn stop(&self) {
        self.backlog.close();
    }

    /// Returns the number of operations that were due but never sent.
    pub(super) fn unsent(&self) -> u64 {
        self.backlog.unsent()
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    /// Returns whether the run ends before the operation with this number, which would start
    /// `offset` after the start of the run.
    fn is_over(&self, number: u64, offset: Duration) -> bool {
        let is_stopped = self.backlog.is_closed();
        let has_reached_limit = match self.limit {
            RunLimit::Operations(operations) => number >= operations,
            RunLimit::Time(time) => offset >= time,
        };
        is_stopped || has_reached_limit
    }

    fn is_past_grace_period(&self) -> bool {
        matches!(self.limit, RunLimit::Time(time) if self.start.elapsed() > time + GRACE_PERIOD)
    }

    /// The pacing thread, which adds each operation to the backlog at its scheduled time.
    fn run_schedule(&self, rate: f64, workers: usize) {
        let mut number = 0;
        loop {
            let scheduled = scheduled_offset(number, rate);
            if self.is_over(number, scheduled) {
                break;
            }

            let remaining = scheduled.saturating_sub(self.start.elapsed());
            if remaining.is_zero() {
                self.backlog.add_operation();
                number += 1;
            } else {
                // The cap on the sleep ensures that a stop is noticed promptly.
                thread::park_timeout(remaining.min(SLEEP_MAX));
            }
        }

        // Each worker then draws a number beyond the limit and exits.
        self.backlog.wake_workers(workers);
    }
}

/// Returns how long after the start of the run the operation with this number is scheduled.
fn scheduled_offset(number: u64, rate: f64) -> Duration {
    Duration::from_secs_f64(number as f64 / rate)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn collect_start_times(pacer: &Pacer) -> Vec<Instant> {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        runtime.block_on(async {
            let mut started = Vec::new();
            while let Some(from) = pacer.next().await {
                started.push(from);
            }
            started
        })
    }

    #[test]
    fn operation_limit_is_exact() {
        for rate in [None, Some(50_000.0)] {
            let pacer = Pacer::start(RunLimit::Operations(1_000), rate, 1).expect("a thread");
            assert_eq!((collect_start_times(&pacer).len(), pacer.unsent()), (1_000, 0), "{rate:?}");
        }
    }

    #[test]
    fn open_loop_measures_latency_from_the_scheduled_time() {
        let pacer = Pacer::start(RunLimit::Operations(100), Some(1_000.0), 1).expect("a thread");
        let started = collect_start_times(&pacer);
        for (number, from) in (0..).zip(&started) {
            assert_eq!(*from, pacer.start + scheduled_offset(number, 1_000.0), "{number}");
        }
        assert!(
            pacer.elapsed() >= scheduled_offset(99, 1_000.0),
            "the last operation started early"
        );
    }

    #[test]
    fn no_operation_starts_after_stop() {
        for rate in [None, Some(1.0)] {
            let pacer = Pacer::start(RunLimit::Time(Duration::from_secs(3_600)), rate, 1)
                .expect("a thread");
            pacer.stop();
            assert!(collect_start_times(&pacer).is_empty(), "{rate:?}");
        }
    }
}
