//! Limits how long a store postpones a commit for a [`kvstore_types::CommitHold`].

use std::time::Duration;

const HOLD_TIME_MAX: Duration = Duration::from_millis(10);

/// Returns the limit after a commit that took `commit_time`. It is proportional, so that a slow
/// successor cannot delay other writes by more than a small factor.
#[must_use]
pub fn hold_time(commit_time: Duration) -> Duration {
    commit_time.saturating_mul(2).min(HOLD_TIME_MAX)
}
