//! Exponential backoff between the attempts of a failing step.

use std::time::{Duration, Instant};

use super::context::ArchiverContext;
use crate::limits::{RETRY_WAIT_MAX, RETRY_WAIT_MIN, STOP_RETRY_WAIT};

/// The maximum delay, as a multiple of the upload interval.
const WAIT_MAX_FACTOR: u32 = 6;
/// Limits the exponent of the backoff, so that the shift cannot overflow.
const DOUBLINGS_MAX: u32 = 16;

#[derive(Default)]
pub(super) struct ArchiverBackoff {
    failures: u32,
    /// The time of the last failure and the delay that follows it.
    wait: Option<(Instant, Duration)>,
}

impl ArchiverBackoff {
    /// Records a failure and returns the delay in seconds for logging. The delay is at least
    /// `minimum`. Returns `None` during shutdown, because the shutdown code logs the last failure.
    pub(super) fn fail(&mut self, context: &ArchiverContext, minimum: Duration) -> Option<u64> {
        let interval = context.options.every;
        let factor = 1 << self.failures.min(DOUBLINGS_MAX);
        let doubled = RETRY_WAIT_MIN.min(interval).saturating_mul(factor);
        let maximum = RETRY_WAIT_MAX.min(interval.saturating_mul(WAIT_MAX_FACTOR));
        let wait = doubled.min(maximum).max(minimum);

        self.failures = self.failures.saturating_add(1);
        self.wait = Some((Instant::now(), wait));

        (!context.finish.is_cancelled()).then_some(wait.as_secs())
    }

    pub(super) const fn failures(&self) -> u32 {
        self.failures
    }

    /// Returns whether the next attempt may start. A shutdown has little time, so it shortens the
    /// delay to `STOP_RETRY_WAIT`.
    pub(super) fn has_elapsed(&self, context: &ArchiverContext) -> bool {
        let Some((failed_at, delay)) = self.wait else { return true };

        let is_shutting_down = context.finish.is_cancelled();
        let delay = if is_shutting_down { delay.min(STOP_RETRY_WAIT) } else { delay };
        failed_at.elapsed() >= delay
    }

    pub(super) async fn wait(&self, context: &ArchiverContext) {
        while !self.has_elapsed(context) {
            context.tick().await;
        }
    }
}
