//! Metrics and log of refusals, for all protocols. A protocol gets at a refusal's reason by reporting it, so none is answered uncounted.

use std::{sync::LazyLock, time::Duration};

use governor::{DefaultDirectRateLimiter, Quota, RateLimiter};
use kvstore_storage::{Reason, Rejection};
use metrics::{counter, describe_counter};

/// Each reason is logged at most this often: an overloaded server must not also fill its log.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

static LOG_LIMITS: LazyLock<Vec<DefaultDirectRateLimiter>> = LazyLock::new(|| {
    Reason::ALL
        .iter()
        .filter_map(|_| Quota::with_period(LOG_INTERVAL))
        .map(RateLimiter::direct)
        .collect()
});

/// A refusal that no client has been sent yet.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct PendingRejection(pub(crate) Rejection);

impl PendingRejection {
    /// Counts and logs the refusal, and returns it for the answer.
    #[must_use]
    pub fn report(self) -> Rejection {
        let reason = self.0.reason;
        count(reason, 1);
        if LOG_LIMITS.get(reason as usize).is_some_and(|limit| limit.check().is_ok()) {
            tracing::warn!(
                reason = reason.code(),
                detail = self.to_string(),
                "requests are refused"
            );
        }
        self.0
    }
}

/// Starts every series at 0, or `increase()` would miss the first refusal.
pub(crate) fn register_metrics() {
    describe_counter!(
        "kvstore_refusals_total",
        "Requests that failed with status 429, 503, 504 or 507, by reason code."
    );
    describe_counter!("kvstore_shed_total", "Requests rejected because too many were in flight.");
    Reason::ALL.iter().for_each(|reason| count(*reason, 0));
}

fn count(reason: Reason, rejections: u64) {
    counter!("kvstore_refusals_total", "reason" => reason.code()).increment(rejections);
    if reason == Reason::TooManyRequests {
        counter!("kvstore_shed_total").increment(rejections);
    }
}
