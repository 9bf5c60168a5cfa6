//! Polls a condition until a deadline, from blocking and from async code.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

/// Long enough for a busy machine. Anything that takes longer is considered stuck.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The minimum and maximum interval between two checks of a condition.
const POLL_MIN: Duration = Duration::from_millis(10);
const POLL_MAX: Duration = Duration::from_millis(200);
const PAUSE: Duration = Duration::from_millis(1);

/// Polls a condition until it is true.
///
/// # Errors
/// Returns an error if the condition is not met within `limit`, or if checking it fails.
pub fn wait_until(
    what: &str,
    limit: Duration,
    mut condition: impl FnMut() -> Result<bool>,
) -> Result<()> {
    let deadline = Instant::now() + limit;
    loop {
        let started = Instant::now();
        if condition()? {
            return Ok(());
        }
        if Instant::now() > deadline {
            bail!("timed out after {limit:?} waiting for: {what}");
        }
        // A check may be expensive, for example if it starts a process, so leave most of the CPU
        // time to the awaited work.
        std::thread::park_timeout((started.elapsed() * 4).clamp(POLL_MIN, POLL_MAX));
    }
}

/// Like [`eventually`], but blocks the thread.
///
/// # Errors
/// Returns the last failure after [`WAIT_TIMEOUT`].
pub fn retry_blocking<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let mut result = attempt();
    let waited = wait_until(what, WAIT_TIMEOUT, || {
        if result.is_err() {
            result = attempt();
        }
        Ok(result.is_ok())
    });
    result.map_err(|error| waited.err().into_iter().fold(error, anyhow::Error::context))
}

/// Repeats a request to a server until it succeeds, slowly enough to add no load. The request needs
/// its own timeout.
///
/// # Errors
/// Returns the last failure after [`WAIT_TIMEOUT`].
pub async fn eventually<T>(what: &str, attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    retry(what, Duration::from_millis(100), attempt).await
}

/// Polls a condition in an async test until it is true.
///
/// # Panics
/// Panics after [`WAIT_TIMEOUT`], even if the check itself hangs.
pub async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let met = retry(what, PAUSE, async || condition().await.then_some(()).context("not yet"));
    let is_met = matches!(tokio::time::timeout(WAIT_TIMEOUT, met).await, Ok(Ok(())));
    assert!(is_met, "timed out after {WAIT_TIMEOUT:?} waiting for: {what}");
}

/// Sleeps briefly between two checks of a condition.
pub async fn pause() {
    tokio::time::sleep(PAUSE).await;
}

async fn retry<T>(
    what: &str,
    interval: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(interval).await,
            result => {
                return result.with_context(|| {
                    format!("timed out after {WAIT_TIMEOUT:?} waiting for {what}")
                });
            }
        }
    }
}
