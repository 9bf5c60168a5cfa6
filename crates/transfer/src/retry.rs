//! Retries with exponential backoff while the server is away in the middle of a transfer, for a bounded time and where repeating is safe.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_client::{Backoff, Client, ClientError, Retries};
use parking_lot::Mutex;

use crate::frontend::Messages;

/// What all requests of a transfer know of their server.
#[derive(Clone)]
pub(crate) struct OutageTracker {
    inner: Arc<OutageTrackerInner>,
}

struct OutageTrackerInner {
    retry_for: Duration,
    printer: Arc<dyn Messages>,
    state: Mutex<OutageState>,
}

#[derive(Default)]
struct OutageState {
    /// The first failure since the last success.
    since: Option<Instant>,
    is_reported: bool,
    /// A rate limit comes again and again, and is reported once.
    is_limit_reported: bool,
}

impl OutageTracker {
    /// For a server that has answered before. Gives the client to use: it leaves all repeats to this.
    pub(crate) fn new(
        client: Client,
        retry_for: Duration,
        printer: Arc<dyn Messages>,
    ) -> (Self, Client) {
        (
            Self {
                inner: Arc::new(OutageTrackerInner { retry_for, printer, state: Mutex::default() }),
            },
            client.with_retries(Retries::AtMost(0)),
        )
    }

    /// A request was answered.
    pub(crate) fn record_success(&self) {
        let mut state = self.inner.state.lock();
        state.since = None;
        if std::mem::take(&mut state.is_reported) {
            self.inner.printer.say("the server answers again");
        }
    }

    /// A request failed: how long to wait before it is sent again, or `None` where that is of no use.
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
        let remaining = self
            .inner
            .retry_for
            .checked_sub(since.elapsed())
            .filter(|remaining| *remaining > error.retry_after().unwrap_or_default())?;
        if error.status() == Some(429) {
            if !std::mem::replace(&mut state.is_limit_reported, true) {
                self.inner.printer.say(&format!("{error}; going on more slowly"));
            }
        } else if !std::mem::replace(&mut state.is_reported, true) {
            self.inner.printer.say(&format!(
                "{error}; trying again for up to {} s",
                self.inner.retry_for.as_secs()
            ));
        }
        Some(backoff.after(error).min(remaining))
    }
}
