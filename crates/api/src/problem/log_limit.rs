//! Limits the log lines for rejected requests, because an outage fails every request in the same way.

use std::{num::NonZero, sync::LazyLock, time::Duration};

use governor::{DefaultKeyedRateLimiter, Quota, RateLimiter};

use crate::limits::{REJECTION_LOG_BURST, REJECTION_LOG_INTERVAL_SECONDS};

static LIMITER: LazyLock<Option<DefaultKeyedRateLimiter<(u16, &str)>>> = LazyLock::new(|| {
    let quota = Quota::with_period(Duration::from_secs(REJECTION_LOG_INTERVAL_SECONDS))?;
    Some(RateLimiter::keyed(quota.allow_burst(NonZero::new(REJECTION_LOG_BURST)?)))
});

/// Each status has its own limit, so that rejected reads cannot hide a write with an unknown outcome.
pub(super) fn allows(status: u16, reason: &'static str) -> bool {
    LIMITER.as_ref().is_none_or(|limiter| limiter.check_key(&(status, reason)).is_ok())
}
