//! Removes unfinished files, either when their owner drops them or when a signal ends the process.
//!
//! Much of the work on such files cannot be canceled, so another thread must be able to remove them.
//! One lock ensures that files are never published while they are being removed.

use std::{
    collections::BTreeMap,
    fs, io,
    path::Path,
    sync::atomic::{AtomicU64, Ordering},
};

use parking_lot::Mutex;

use crate::limits::REMOVAL_ATTEMPTS_MAX;

static PENDING: Mutex<BTreeMap<u64, Box<dyn FnOnce() + Send>>> = Mutex::new(BTreeMap::new());

/// A removal that runs when this value is dropped, unless the files have been published.
#[derive(Debug)]
pub struct Cleanup(u64);

impl Cleanup {
    #[must_use]
    pub fn new(remove: impl FnOnce() + Send + 'static) -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        PENDING.lock().insert(id, Box::new(remove));
        Self(id)
    }

    /// Runs `publish`, and keeps the files if it succeeds.
    ///
    /// # Errors
    /// Returns the error of `publish`.
    pub fn publish(&self, publish: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let mut pending = PENDING.lock();
        publish()?;
        pending.remove(&self.0);
        Ok(())
    }

    /// Runs all pending removals, starting with the newest. The process must exit afterward, because
    /// every later use of a `Cleanup` blocks forever.
    pub fn run_all_before_exit() {
        let mut pending = PENDING.lock();
        while let Some((_, remove)) = pending.pop_last() {
            remove();
        }

        // Never release the lock. The owners of the removed files then block, instead of publishing
        // the files or reporting that they are missing.
        std::mem::forget(pending);
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        let mut pending = PENDING.lock();
        if let Some(remove) = pending.remove(&self.0) {
            remove();
        }
    }
}

/// Removes a directory in which another thread may still be creating files.
///
/// # Errors
/// Fails if the directory remains.
pub fn remove_busy_dir(dir: &Path) -> io::Result<()> {
    for _ in 0..REMOVAL_ATTEMPTS_MAX {
        match fs::remove_dir_all(dir) {
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            result => return result,
        }
    }
    Err(io::ErrorKind::DirectoryNotEmpty.into())
}
