//! Removes unfinished files, either when their owner drops them or when a signal ends the process.
//!
//! Much of the work on such files cannot be canceled, so another thread must be able to remove them.
//! One lock ensures that files are never published while they are being removed. That work also
//! continues until the process exits, so a second lock keeps it from creating a removed directory
//! again.

use std::{
    collections::BTreeMap,
    fs, io,
    path::Path,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
};

use parking_lot::{Mutex, RecursiveRwLock};

use crate::limits::{CREATION_WAIT_MAX, REMOVAL_ATTEMPTS_MAX};

static PENDING: Mutex<BTreeMap<u64, Box<dyn FnOnce() + Send>>> = Mutex::new(BTreeMap::new());
/// Each call of [`creating_directories`] holds this lock for reading.
static CREATING: RecursiveRwLock<()> = RecursiveRwLock::new(());
static IS_EXITING: AtomicBool = AtomicBool::new(false);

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
        // A step creates its directories first, so one that takes long has already created them.
        IS_EXITING.store(true, Ordering::SeqCst);
        drop(CREATING.try_write_for(CREATION_WAIT_MAX));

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

/// Runs a step that begins by creating directories, and that may register a [`Cleanup`] for them.
/// [`Cleanup::run_all_before_exit`] waits for such a step, and later steps block forever.
pub fn creating_directories<T>(step: impl FnOnce() -> T) -> T {
    let creating = CREATING.read();
    if !IS_EXITING.load(Ordering::SeqCst) {
        return step();
    }

    drop(creating);
    loop {
        thread::park();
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
