//! Background work that gives way to requests: a thread of low priority, a rate limit, and the check of a database under both.
//!
//! Scheduled backups and the archive's snapshots use it. It must not know what the work is for.

use std::{
    io,
    path::Path,
    time::{Duration, Instant},
};

use rustix::process::setpriority_process;
use tokio::{runtime::Handle, sync::oneshot};
use tokio_util::sync::CancellationToken;

use crate::backup::check_report::{CheckObserver, CheckProgress, CheckSummary, Finding};

/// The nice value of such work: requests go before it, and on a busy machine it still ends.
const NICENESS: i32 = 10;
/// Memory for a check beside a running store, in MiB. It comes on top of the server's budget.
const CHECK_MEMORY_MB: u64 = 32;

/// A backend's check of a database in a directory, with this much memory in MiB.
pub type CheckDatabase = fn(&Path, u64, &mut dyn CheckObserver) -> CheckSummary;

/// Runs work on a thread of its own with a low priority. `None` where there is no thread, or it panicked.
pub async fn run_in_background_thread<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (done, result) = oneshot::channel();
    let runtime = Handle::current();
    let thread = std::thread::Builder::new().name(name.into()).spawn(move || {
        let _runtime_guard = runtime.enter();
        // Where that is not allowed, the rate limit is left. On Linux it is about this thread alone.
        let _ = setpriority_process(None, NICENESS);
        // A server that ended has dropped the receiver.
        let _ = done.send(work());
    });
    thread.ok()?;
    result.await.ok()
}

/// Rate limit of a thread that reads and writes, so that requests have the disk too.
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

    /// Waits for as long as the bytes before these may take.
    ///
    /// # Errors
    /// The work was stopped.
    pub async fn wait(&mut self, bytes: u64) -> io::Result<()> {
        if let Some(next_allowed) = self.account(bytes)? {
            self.sleep_until(next_allowed).await;
        }
        Ok(())
    }

    /// The same on a quiet thread, which it blocks.
    ///
    /// # Errors
    /// The work was stopped.
    pub fn wait_blocking(&mut self, bytes: u64) -> io::Result<()> {
        if let Some(next_allowed) = self.account(bytes)? {
            Handle::current().block_on(self.sleep_until(next_allowed));
        }
        Ok(())
    }

    /// Counts bytes. Gives the end of the wait before them, if there is one.
    fn account(&mut self, bytes: u64) -> io::Result<Option<Instant>> {
        if self.is_cancelled() {
            return Err(io::Error::other("the server stops"));
        }
        let (now, next_allowed) = (Instant::now(), self.next_allowed);
        // What was slower than the rate is not made up for.
        self.next_allowed = next_allowed.max(now)
            + Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / self.bytes_per_second);
        Ok((next_allowed > now + Duration::from_millis(10)).then_some(next_allowed))
    }

    async fn sleep_until(&self, next_allowed: Instant) {
        self.cancellation.run_until_cancelled(tokio::time::sleep_until(next_allowed.into())).await;
    }

    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.cancellation.is_cancelled()
    }
}

/// Reads all of a database, as `kvstore check` does, up to the first finding. Once the pace is stopped, the answer means nothing. Blocks.
pub fn first_finding(
    check: CheckDatabase,
    database: &Path,
    throttle: &mut IoThrottle,
) -> Option<Finding> {
    let mut observer = FirstFinding { throttle, bytes_seen: 0, first: None };
    check(database, CHECK_MEMORY_MB, &mut observer);
    observer.first
}

struct FirstFinding<'a> {
    throttle: &'a mut IoThrottle,
    bytes_seen: u64,
    first: Option<Finding>,
}

impl CheckObserver for FirstFinding<'_> {
    fn finding(&mut self, finding: Finding) {
        self.first.get_or_insert(finding);
    }

    fn note(&mut self, _: String) {}

    fn progress(&mut self, progress: CheckProgress) {
        let bytes = progress.bytes.saturating_sub(self.bytes_seen);
        self.bytes_seen = progress.bytes;
        // Once it is stopped, the check ends by itself.
        let _ = self.throttle.wait_blocking(bytes);
    }

    fn is_cancelled(&self) -> bool {
        self.first.is_some() || self.throttle.is_cancelled()
    }
}
