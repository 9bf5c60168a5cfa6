//! Counts and logs rejections for all protocols. A protocol can only obtain a rejection's reason by
//! reporting it, so every rejection that reaches a client is counted.

use std::{sync::LazyLock, time::Duration};

use governor::{DefaultDirectRateLimiter, Quota, RateLimiter};
use kvstore_storage::{Rejection, RejectionReason};
use metrics::{counter, describe_counter};

/// The minimum interval between log lines for the same reason, so that an overloaded server does
/// not also flood its log.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// One rate limiter for each reason, indexed by the reason's discriminant.
static LOG_LIMITS: LazyLock<Vec<DefaultDirectRateLimiter>> = LazyLock::new(|| {
    RejectionReason::ALL
        .iter()
        .filter_map(|_| Quota::with_period(LOG_INTERVAL))
        .map(RateLimiter::direct)
        .collect()
});

/// A rejection that has not been reported yet.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct PendingRejection(pub(crate) Rejection);

impl PendingRejection {
    /// Counts and logs the rejection, and returns it so that it can be sent to the client.
    #[must_use]
    pub fn report(self) -> Rejection {
        let reason = self.0.reason;
        count(reason, 1);

        let may_log = LOG_LIMITS.get(reason as usize).is_some_and(|limit| limit.check().is_ok());
        if may_log {
            tracing::warn!(reason = reason.code(), detail = self.to_string(), "rejecting requests");
        }
        self.0
    }
}

/// Initializes every series to 0, because `increase()` would otherwise miss the first rejection.
pub fn register_rejection_metrics() {
    describe_counter!(
        "kvstore_refusals_total",
        "Requests that failed with status 429, 503, 504 or 507, or with the equivalent Redis \
         protocol error. The `reason` label is the reason code."
    );
    describe_counter!(
        "kvstore_shed_total",
        "Requests rejected because too many were in flight. `kvstore_refusals_total` also counts \
         them, with the reason `too_many_requests`."
    );

    for reason in RejectionReason::ALL.iter() {
        count(*reason, 0);
    }
}

fn count(reason: RejectionReason, rejections: u64) {
    counter!("kvstore_refusals_total", "reason" => reason.code()).increment(rejections);
    if reason == RejectionReason::TooManyRequests {
        counter!("kvstore_shed_total").increment(rejections);
    }
}
