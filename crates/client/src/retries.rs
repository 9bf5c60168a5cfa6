//! The retry policy: which requests are sent again, for how long, and the exponential backoff with jitter between attempts.

use std::time::{Duration, Instant};

use kvstore_types::IdempotencyKey;

use crate::{
    ClientError, WriteOutcome,
    limits::{CLIENT_BRIEF_RETRIES_MAX, CLIENT_RETRY_WAIT_MS_MAX, CLIENT_RETRY_WAIT_MS_MIN},
};

/// How often a call is sent again after a lost connection, 429, 502, 503 or 504.
///
/// Only what is safe is repeated: reads, writes with an idempotency key, and writes that were certainly not applied. No attempt begins
/// before `Retry-After`, or after the client's time-out, but for a few of a keyed write whose answer was lost. A server that has never answered the client is not waited for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Retries {
    /// Until the time-out has passed.
    #[default]
    UntilTimeout,
    /// So often at most. A 429 is not counted; with 0 nothing is repeated.
    AtMost(u32),
    /// Writes with an idempotency key alone, a few times: for a caller that turns to another node, or records each failure.
    KeyedWrites,
}

/// The pauses between the attempts of one request.
#[derive(Debug, Default)]
pub struct Backoff {
    failures: u32,
}

impl Backoff {
    /// The pause after this error: what the server asked for, and a random part that doubles with each failure, up to a limit.
    pub fn after(&mut self, error: &ClientError) -> Duration {
        let longest = CLIENT_RETRY_WAIT_MS_MIN
            .saturating_mul(2_u64.saturating_pow(self.failures))
            .min(CLIENT_RETRY_WAIT_MS_MAX);
        self.failures = self.failures.saturating_add(1);
        error
            .retry_after()
            .unwrap_or_default()
            .saturating_add(Duration::from_millis(rand::random_range(longest / 2..=longest)))
    }
}

/// Whether a request may be sent again after an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetrySafety {
    /// A probe: its failure is the answer.
    Probe,
    /// It changes nothing.
    Read,
    /// A write of which a second one would take effect too: never, unless the first was not applied.
    NonIdempotent,
    /// It carries an idempotency key: a repeat gets the first answer.
    Idempotent,
}

impl RetrySafety {
    pub(crate) const fn of(key: Option<&IdempotencyKey>) -> Self {
        if key.is_some() { Self::Idempotent } else { Self::NonIdempotent }
    }
}

/// The attempts of one call.
pub(crate) struct Attempts {
    retries: Retries,
    safety: RetrySafety,
    started: Instant,
    timeout: Duration,
    counted: u32,
    backoff: Backoff,
}

impl Attempts {
    pub(crate) fn new(retries: Retries, safety: RetrySafety, timeout: Duration) -> Self {
        Self {
            retries,
            safety,
            started: Instant::now(),
            timeout,
            counted: 0,
            backoff: Backoff::default(),
        }
    }

    /// The pause before the next attempt; `None` where there is none.
    pub(crate) fn next_delay(
        &mut self,
        error: &ClientError,
        has_responded: bool,
    ) -> Option<Duration> {
        let is_keyed = self.safety == RetrySafety::Idempotent;
        let is_safe = match self.safety {
            RetrySafety::Probe => false,
            RetrySafety::Read | RetrySafety::Idempotent => true,
            RetrySafety::NonIdempotent => error.outcome() == WriteOutcome::NotApplied,
        };
        let allowed = match self.retries {
            Retries::AtMost(count) => count,
            Retries::UntilTimeout if has_responded => u32::MAX,
            Retries::UntilTimeout if matches!(error, ClientError::Interrupted { .. }) => {
                CLIENT_BRIEF_RETRIES_MAX
            }
            Retries::UntilTimeout | Retries::KeyedWrites if is_keyed => CLIENT_BRIEF_RETRIES_MAX,
            Retries::UntilTimeout | Retries::KeyedWrites => 0,
        };
        self.counted += u32::from(error.status() != Some(429));
        if !is_safe || !error.is_retryable() || allowed == 0 || self.counted > allowed {
            return None;
        }
        let next_delay = self.backoff.after(error);
        // A write with a key gets its few repeats even where the first attempt took all the time: they tell its outcome.
        let has_grace_retry = is_keyed
            && self.counted <= CLIENT_BRIEF_RETRIES_MAX
            && matches!(error, ClientError::Interrupted { .. });
        (has_grace_retry || self.started.elapsed().saturating_add(next_delay) < self.timeout)
            .then_some(next_delay)
    }
}
