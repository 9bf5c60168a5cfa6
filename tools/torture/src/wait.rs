//! Retries with a deadline, for conditions that a deployment must eventually satisfy.

use std::time::Duration;

use anyhow::Context as _;
use tokio::time::Instant;

/// Long enough for a busy machine. A deployment that takes longer is considered stuck.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Retries `attempt` until it succeeds. On timeout, the error includes `expected` and the last
/// failure.
pub(crate) async fn eventually<T>(
    expected: &str,
    mut attempt: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(RETRY_INTERVAL).await,
            result => {
                return result.with_context(|| {
                    format!("timed out after {WAIT_TIMEOUT:?} waiting for {expected}")
                });
            }
        }
    }
}
