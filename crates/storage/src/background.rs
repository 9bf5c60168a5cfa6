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

use crate::backup::check_report::{CheckObserver, CheckProgress, Checked, Finding};

/// The nice value of such work: requests go before it, and on a busy machine it still ends.
const NICENESS: i32 = 10;
/// Memory for a check beside a running store, in MiB. It comes on top of the server's budget.
const CHECK_MEMORY_MB: u64 = 32;

/// A backend's check of a database in a directory, with this much memory in MiB.
pub type CheckDatabase = fn(&Path, u64, &mut dyn CheckObserver) -> Checked;

/// Runs work on a thread of its own with a low priority. `None` where there is no thread, or it panicked.
pub async fn on_quiet_thread<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (done, result) = oneshot::channel();
    let runtime = Handle::current();
    let thread = std::thread::Builder::new().name(name.into()).spawn(move || {
        let _inside = runtime.enter();
        // Where that is not allowed, the rate limit is left. On Linux it is about this thread alone.
        let _ = setpriority_process(None, NICENESS);
        // A server that ended has dropped the receiver.
        let _ = done.send(work());
    });
    thread.ok()?;
    result.await.ok()
}

/// Rate limit of a thread that reads and writes, so that requests have the disk too.
pub struct Pace {
    bytes_per_second: u64,
    due: Instant,
    stop: CancellationToken,
}

impl Pace {
    #[must_use]
    pub fn new(bytes_per_second: u64, stop: CancellationToken) -> Self {
        Self { bytes_per_second, due: Instant::now(), stop }
    }

    /// Waits for as long as the bytes before these may take.
    ///
    /// # Errors
    /// The work was stopped.
    pub async fn wait(&mut self, bytes: u64) -> io::Result<()> {
        if let Some(due) = self.take(bytes)? {
            self.sleep_until(due).await;
        }
        Ok(())
    }

    /// The same on a quiet thread, which it blocks.
    ///
    /// # Errors
    /// The work was stopped.
    pub fn pass(&mut self, bytes: u64) -> io::Result<()> {
        if let Some(due) = self.take(bytes)? {
            Handle::current().block_on(self.sleep_until(due));
        }
        Ok(())
    }

    /// Counts bytes. Gives the end of the wait before them, if there is one.
    fn take(&mut self, bytes: u64) -> io::Result<Option<Instant>> {
        if self.is_stopped() {
            return Err(io::Error::other("the server stops"));
        }
        let (now, due) = (Instant::now(), self.due);
        // What was slower than the rate is not made up for.
        self.due = due.max(now)
            + Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / self.bytes_per_second);
        Ok((due > now + Duration::from_millis(10)).then_some(due))
    }

    async fn sleep_until(&self, due: Instant) {
        self.stop.run_until_cancelled(tokio::time::sleep_until(due.into())).await;
    }

    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.stop.is_cancelled()
    }
}

/// Reads all of a database, as `kvstore check` does, up to the first finding. Once the pace is stopped, the answer means nothing. Blocks.
pub fn first_finding(check: CheckDatabase, database: &Path, pace: &mut Pace) -> Option<Finding> {
    let mut observer = FirstFinding { pace, seen: 0, first: None };
    check(database, CHECK_MEMORY_MB, &mut observer);
    observer.first
}

struct FirstFinding<'a> {
    pace: &'a mut Pace,
    seen: u64,
    first: Option<Finding>,
}

impl CheckObserver for FirstFinding<'_> {
    fn finding(&mut self, finding: Finding) {
        self.first.get_or_insert(finding);
    }

    fn note(&mut self, _: String) {}

    fn progress(&mut self, progress: CheckProgress) {
        let bytes = progress.bytes.saturating_sub(self.seen);
        self.seen = progress.bytes;
        // Once it is stopped, the check ends by itself.
        let _ = self.pace.pass(bytes);
    }

    fn is_cancelled(&self) -> bool {
        self.first.is_some() || self.pace.is_stopped()
    }
}
