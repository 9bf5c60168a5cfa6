//! The retry policy, which decides which requests are retried and for how long, and the exponential
//! backoff with jitter between attempts.

use std::time::{Duration, Instant};

use kvstore_types::IdempotencyKey;

use crate::{
    ClientError, WriteOutcome,
    limits::{CLIENT_BRIEF_RETRIES_MAX, CLIENT_RETRY_WAIT_MS_MAX, CLIENT_RETRY_WAIT_MS_MIN},
};

/// How often a call is retried after a lost connection or a 429, 502, 503 or 504 response.
///
/// Only safe requests are retried: reads, writes with an idempotency key, and writes that were
/// definitely not applied. The client always waits for `Retry-After` before it retries.
///
/// Retries stop at the client's timeout. The exception is a write with an idempotency key, which
/// gets a few retries even after the timeout if the response was lost. If the server has never
/// responded, the client retries at most a few times instead of until the timeout.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Retries {
    /// Retries until the client's timeout has passed.
    #[default]
    UntilTimeout,
    /// Retries at most this many times, not counting 429 responses. Zero disables all retries.
    AtMost(u32),
    /// Retries only writes with an idempotency key, and only a few times. This suits a caller that
    /// fails over to another node or records each failure.
    KeyedWrites,
}

/// Computes the delays between the attempts of one request.
#[derive(Debug, Default)]
pub struct Backoff {
    failures: u32,
}

impl Backoff {
    /// Returns the delay after `error`. It is the server's `Retry-After` plus a random delay that
    /// doubles with each failure, up to a limit.
    pub fn after(&mut self, error: &ClientError) -> Duration {
        let longest = CLIENT_RETRY_WAIT_MS_MIN
            .saturating_mul(2_u64.saturating_pow(self.failures))
            .min(CLIENT_RETRY_WAIT_MS_MAX);
        self.failures = self.failures.saturating_add(1);

        let delay = Duration::from_millis(rand::random_range(longest / 2..=longest));
        error.retry_after().unwrap_or_default().saturating_add(delay)
    }
}

/// Determines whether it is safe to retry a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetrySafety {
    /// A health probe, which is never retried because a failure is a meaningful result.
    Probe,
    /// A read, which is always safe to retry.
    Read,
    /// A non-idempotent write, which is retried only if it was definitely not applied.
    NonIdempotent,
    /// An idempotent write. A retry returns the response of the first attempt.
    Idempotent,
}

impl RetrySafety {
    pub(crate) const fn of(key: Option<&IdempotencyKey>) -> Self {
        if key.is_some() { Self::Idempotent } else { Self::NonIdempotent }
    }
}

/// The retry state of one call.
pub(crate) struct RetryState {
    retries: Retries,
    safety: RetrySafety,
    started: Instant,
    timeout: Duration,
    counted_failures: u32,
    backoff: Backoff,
}

enum RetryLimit {
    NoRetries,
    /// This many retries, not counting those after a 429 response.
    AtMost(u32),
    OnlyTimeout,
}

impl RetryState {
    pub(crate) fn new(retries: Retries, safety: RetrySafety, timeout: Duration) -> Self {
        Self {
            retries,
            safety,
            started: Instant::now(),
            timeout,
            counted_failures: 0,
            backoff: Backoff::default(),
        }
    }

    /// Returns the delay before the next attempt, or `None` if the call should not be retried.
    pub(crate) fn next_delay(
        &mut self,
        error: &ClientError,
        server_ever_responded: bool,
    ) -> Option<Duration> {
        // A 429 response does not count toward the limit.
        if error.status() != Some(429) {
            self.counted_failures += 1;
        }

        if !self.is_safe_to_retry(error) || !error.is_retryable() {
            return None;
        }

        match self.retry_limit(error, server_ever_responded) {
            RetryLimit::NoRetries => return None,
            RetryLimit::AtMost(count) if self.counted_failures > count => return None,
            RetryLimit::AtMost(_) | RetryLimit::OnlyTimeout => {}
        }

        let delay = self.backoff.after(error);
        let is_in_time = self.started.elapsed().saturating_add(delay) < self.timeout;
        (is_in_time || self.may_retry_after_timeout(error)).then_some(delay)
    }

    fn is_safe_to_retry(&self, error: &ClientError) -> bool {
        match self.safety {
            RetrySafety::Probe => false,
            RetrySafety::Read | RetrySafety::Idempotent => true,
            RetrySafety::NonIdempotent => error.outcome() == WriteOutcome::NotApplied,
        }
    }

    fn retry_limit(&self, error: &ClientError, server_ever_responded: bool) -> RetryLimit {
        let is_keyed_write = self.safety == RetrySafety::Idempotent;
        let was_interrupted = matches!(error, ClientError::Interrupted { .. });

        match self.retries {
            Retries::AtMost(0) => RetryLimit::NoRetries,
            Retries::AtMost(count) => RetryLimit::AtMost(count),

            Retries::KeyedWrites if is_keyed_write => RetryLimit::AtMost(CLIENT_BRIEF_RETRIES_MAX),
            Retries::KeyedWrites => RetryLimit::NoRetries,

            Retries::UntilTimeout if server_ever_responded => RetryLimit::OnlyTimeout,
            // The address may be wrong, so do not make the caller wait for the timeout.
            Retries::UntilTimeout if was_interrupted || is_keyed_write => {
                RetryLimit::AtMost(CLIENT_BRIEF_RETRIES_MAX)
            }
            Retries::UntilTimeout => RetryLimit::NoRetries,
        }
    }

    /// An idempotent write gets a few retries even after the timeout, because a retry reveals its
    /// outcome.
    fn may_retry_after_timeout(&self, error: &ClientError) -> bool {
        self.safety == RetrySafety::Idempotent
            && self.counted_failures <= CLIENT_BRIEF_RETRIES_MAX
            && matches!(error, ClientError::Interrupted { .. })
    }
}
