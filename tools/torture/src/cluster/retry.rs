//! Retries with a deadline, for what a cluster must do sooner or later.

use std::time::Duration;

use anyhow::Context as _;
use tokio::time::Instant;

/// Long enough for a busy machine. A cluster that takes longer is stuck.
pub(super) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Repeats an attempt until it succeeds. The error has `expected` and the failure of the last attempt.
pub(super) async fn eventually<T>(
    expected: &str,
    mut attempt: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(RETRY_INTERVAL).await,
            result => {
                return result.with_context(|| format!("not within {WAIT_TIMEOUT:?}: {expected}"));
            }
        }
    }
}
