//! Retries requests with exponential backoff if the server becomes unavailable during a transfer.
//! Retries are limited in time, and only retryable errors are retried.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_client::{Backoff, Client, ClientError, Retries};
use parking_lot::Mutex;

use crate::frontend::MessageSink;

/// Tracks the server's availability for all requests of a transfer.
#[derive(Clone)]
pub(crate) struct OutageTracker {
    inner: Arc<OutageTrackerInner>,
}

struct OutageTrackerInner {
    retry_for: Duration,
    printer: Arc<dyn MessageSink>,
    state: Mutex<OutageState>,
}

#[derive(Default)]
struct OutageState {
    /// The time of the first failure since the last success.
    since: Option<Instant>,
    is_reported: bool,
    /// Rate limiting recurs constantly, so it is only reported once.
    is_limit_reported: bool,
}

impl OutageTracker {
    /// Creates a tracker for a server that is known to have been reachable. Also returns the client
    /// to use, which has its built-in retries disabled.
    pub(crate) fn new(
        client: Client,
        retry_for: Duration,
        printer: Arc<dyn MessageSink>,
    ) -> (Self, Client) {
        let inner = Arc::new(OutageTrackerInner { retry_for, printer, state: Mutex::default() });
        (Self { inner }, client.with_retries(Retries::AtMost(0)))
    }

    /// Records a successful request, which ends any outage.
    pub(crate) fn record_success(&self) {
        let mut state = self.inner.state.lock();
        state.since = None;
        if state.is_reported {
            state.is_reported = false;
            self.inner.printer.show("the server is responding again");
        }
    }

    /// Sends a read request, and retries it until it succeeds or [`Self::retry_delay`] gives up.
    pub(crate) async fn retry<T, F>(&self, read: impl Fn() -> F) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let mut backoff = Backoff::default();
        loop {
            match read().await {
                Ok(response) => {
                    self.record_success();
                    return Ok(response);
                }
                Err(error) => match self.retry_delay(&error, &mut backoff) {
                    Some(wait) => tokio::time::sleep(wait).await,
                    None => return Err(error),
                },
            }
        }
    }

    /// Records a failed request and returns the delay before the next attempt, or `None` if it
    /// should not be retried.
    pub(crate) fn retry_delay(
        &self,
        error: &ClientError,
        backoff: &mut Backoff,
    ) -> Option<Duration> {
        if !error.is_retryable() {
            return None;
        }

        let mut state = self.inner.state.lock();
        let since = *state.since.get_or_insert_with(Instant::now);
        let remaining = self.inner.retry_for.checked_sub(since.elapsed())?;
        // Give up if the server asks for a pause that would use up the remaining time.
        if remaining <= error.retry_after().unwrap_or_default() {
            return None;
        }

        self.report_once(&mut state, error);
        Some(backoff.after(error).min(remaining))
    }

    fn report_once(&self, state: &mut OutageState, error: &ClientError) {
        let is_rate_limited = error.status() == Some(429);
        if is_rate_limited {
            if !state.is_limit_reported {
                state.is_limit_reported = true;
                self.inner.printer.show(&format!("{error}; continuing at a lower rate"));
            }
            return;
        }

        if !state.is_reported {
            state.is_reported = true;
            let seconds = self.inner.retry_for.as_secs();
            self.inner.printer.show(&format!("{error}; retrying for up to {seconds} s"));
        }
    }
}
