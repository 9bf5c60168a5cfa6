//! Defines `WriteAllowance`, a count of written bytes with a limit that the eviction job moves.

use std::{
    pin::pin,
    sync::atomic::{AtomicU64, AtomicUsize, Ordering},
};

use tokio::sync::{Mutex, Notify};

/// A write may start while the count is below the limit, whatever its own size. Both only apply to
/// this process, and the count never falls.
pub(crate) struct WriteAllowance {
    written: AtomicU64,
    limit: AtomicU64,
    /// The count from which each write wakes the job.
    wake_at: AtomicU64,
    /// The number of waiting writes, which a new write must not overtake.
    waiting: AtomicUsize,
    /// Makes the waiting writes start in their order of arrival.
    queue: Mutex<()>,
    moved: Notify,
}

impl WriteAllowance {
    pub(super) fn unlimited() -> Self {
        Self {
            written: AtomicU64::new(0),
            limit: AtomicU64::new(u64::MAX),
            wake_at: AtomicU64::new(u64::MAX),
            waiting: AtomicUsize::new(0),
            queue: Mutex::new(()),
            moved: Notify::new(),
        }
    }

    pub(crate) fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    pub(crate) fn set_limit(&self, limit: u64, wake_at: u64) {
        self.limit.store(limit, Ordering::Relaxed);
        self.wake_at.store(wake_at, Ordering::Relaxed);
        self.moved.notify_waiters();
    }

    pub(crate) fn is_used_up(&self) -> bool {
        self.written() >= self.limit.load(Ordering::Relaxed)
    }

    pub(crate) fn has_waiters(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 0
    }

    pub(super) fn must_wait(&self) -> bool {
        self.is_used_up() || self.has_waiters()
    }

    /// Counts a write, and returns whether the job must be woken.
    pub(super) fn add(&self, bytes: u64) -> bool {
        let written = self.written.fetch_add(bytes, Ordering::Relaxed) + bytes;
        written >= self.wake_at.load(Ordering::Relaxed)
    }

    /// Waits until a write may start, and then calls `start`, which must count it. Returns `false`
    /// instead if `is_hopeless` holds first.
    pub(super) async fn wait(&self, is_hopeless: impl Fn() -> bool, start: impl FnOnce()) -> bool {
        let _waiting = WaitGuard::new(&self.waiting);
        let _turn = self.queue.lock().await;

        loop {
            let mut moved = pin!(self.moved.notified());
            moved.as_mut().enable();

            if !self.is_used_up() {
                start();
                return true;
            }
            if is_hopeless() {
                return false;
            }
            moved.await;
        }
    }
}

/// Counts a wait until it ends or is canceled.
struct WaitGuard<'a>(&'a AtomicUsize);

impl<'a> WaitGuard<'a> {
    fn new(waiting: &'a AtomicUsize) -> Self {
        waiting.fetch_add(1, Ordering::Relaxed);
        Self(waiting)
    }
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
