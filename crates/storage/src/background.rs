//! Utilities for background work that must yield to requests: a low-priority thread, a rate
//! limiter, and a rate-limited database check.
//!
//! Scheduled backups and archive snapshots use this module, but it must not depend on either.

use std::{
    io,
    path::Path,
    time::{Duration, Instant},
};

use rustix::process::setpriority_process;
use tokio::{runtime::Handle, sync::oneshot};
use tokio_util::sync::CancellationToken;

use crate::backup::check_report::{CheckFinding, CheckObserver, CheckProgress, CheckSummary};

/// The nice value of background threads. Requests take priority, but the work still makes progress
/// on a busy machine.
const NICENESS: i32 = 10;
/// The memory in MiB for a check that runs alongside a live store. It is used in addition to the
/// server's memory budget.
const CHECK_MEMORY_MB: u64 = 32;
/// Work may run this far ahead of its rate limit without being delayed.
const THROTTLE_SLACK: Duration = Duration::from_millis(10);

/// A backend function that checks the database in a directory, using the given amount of memory in
/// MiB.
pub type CheckDatabase = fn(&Path, u64, &mut dyn CheckObserver) -> CheckSummary;

/// Runs `work` on a dedicated low-priority thread. Returns `None` if the thread cannot be spawned
/// or if it panics.
pub async fn run_in_background_thread<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (done, result) = oneshot::channel();
    let runtime = Handle::current();
    let thread = std::thread::Builder::new().name(name.into()).spawn(move || {
        let _runtime_guard = runtime.enter();
        // On Linux this affects only the current thread. If the call is not permitted, the rate
        // limit still applies.
        let _ = setpriority_process(None, NICENESS);
        // The receiver is gone if the server has shut down.
        let _ = done.send(work());
    });

    thread.ok()?;
    result.await.ok()
}

/// Limits the I/O rate of background work, so that it leaves disk bandwidth for requests.
pub struct IoThrottle {
    bytes_per_second: u64,
    next_allowed: Instant,
    cancellation: CancellationToken,
}

impl IoThrottle {
    #[must_use]
    pub fn new(bytes_per_second: u64, cancellation: CancellationToken) -> Self {
        Self { bytes_per_second, next_allowed: Instant::now(), cancellation }
    }

    /// Waits until the rate limit allows further I/O, and accounts for `bytes`.
    ///
    /// # Errors
    /// Fails if the work has been canceled.
    pub async fn wait(&mut self, bytes: u64) -> io::Result<()> {
        if let Some(next_allowed) = self.account(bytes)? {
            self.sleep_until(next_allowed).await;
        }
        Ok(())
    }

    /// The blocking version of [`Self::wait`], for use on a background thread.
    ///
    /// # Errors
    /// Fails if the work has been canceled.
    pub fn wait_blocking(&mut self, bytes: u64) -> io::Result<()> {
        if let Some(next_allowed) = self.account(bytes)? {
            Handle::current().block_on(self.sleep_until(next_allowed));
        }
        Ok(())
    }

    /// Accounts for `bytes` and returns the time until which the caller must wait, if any.
    fn account(&mut self, bytes: u64) -> io::Result<Option<Instant>> {
        if self.is_cancelled() {
            return Err(io::Error::other("the server is shutting down"));
        }

        let now = Instant::now();
        let allowed_at = self.next_allowed;
        let cost =
            Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / self.bytes_per_second);
        // Unused bandwidth does not accumulate, so a slow period is not followed by a burst.
        self.next_allowed = allowed_at.max(now) + cost;

        Ok((allowed_at > now + THROTTLE_SLACK).then_some(allowed_at))
    }

    async fn sleep_until(&self, next_allowed: Instant) {
        self.cancellation.run_until_cancelled(tokio::time::sleep_until(next_allowed.into())).await;
    }

    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.cancellation.is_cancelled()
    }
}

/// Checks a whole database like `kvstore check` and returns the first finding. This function
/// blocks. The result is meaningless if `throttle` was canceled.
pub fn first_finding(
    check: CheckDatabase,
    database: &Path,
    throttle: &mut IoThrottle,
) -> Option<CheckFinding> {
    let mut observer = FirstFinding { throttle, bytes_seen: 0, first: None };
    check(database, CHECK_MEMORY_MB, &mut observer);
    observer.first
}

struct FirstFinding<'a> {
    throttle: &'a mut IoThrottle,
    bytes_seen: u64,
    first: Option<CheckFinding>,
}

impl CheckObserver for FirstFinding<'_> {
    fn finding(&mut self, finding: CheckFinding) {
        self.first.get_or_insert(finding);
    }

    fn note(&mut self, _: String) {}

    fn progress(&mut self, progress: CheckProgress) {
        let bytes = progress.bytes.saturating_sub(self.bytes_seen);
        self.bytes_seen = progress.bytes;
        // After a cancellation, the check stops when it next calls `is_cancelled`.
        let _ = self.throttle.wait_blocking(bytes);
    }

    fn is_cancelled(&self) -> bool {
        self.first.is_some() || self.throttle.is_cancelled()
    }
}
