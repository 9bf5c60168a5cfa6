//! Retries the requests that load and delete the records. Measured operations are never retried.

use std::time::Duration;

use kvstore_client::{ClientError, Entry, Pages};

use crate::client_args::hints::explain;

/// The maximum number of attempts for a load or delete request.
const ATTEMPTS_MAX: u32 = 5;

/// Sends an idempotent request, making up to `ATTEMPTS_MAX` attempts.
pub(super) async fn with_retries<T, F: Future<Output = Result<T, ClientError>>>(
    request: impl Fn() -> F,
) -> Result<T, ClientError> {
    for attempt in 1..ATTEMPTS_MAX {
        match request().await {
            Err(error) if error.is_retryable() => tokio::time::sleep(backoff(attempt)).await,
            result => return result,
        }
    }
    request().await
}

/// Like [`with_retries`], whose closure cannot return a future that borrows `pages` mutably.
pub(super) async fn next_page_with_retries(
    pages: &mut Pages,
) -> anyhow::Result<Option<Vec<Entry>>> {
    for attempt in 1..ATTEMPTS_MAX {
        match pages.next_page().await {
            Err(error) if error.is_retryable() => tokio::time::sleep(backoff(attempt)).await,
            result => return result.map_err(explain),
        }
    }
    pages.next_page().await.map_err(explain)
}

/// Returns the retry delay, which starts at 100 ms and doubles with each attempt.
fn backoff(attempt: u32) -> Duration {
    Duration::from_millis(100) * 2_u32.saturating_pow(attempt.saturating_sub(1))
}
