//! Ensures that only one process uses a data directory at a time, with `flock` on the `LOCK` file.

use std::{
    fs::{File, OpenOptions},
    io,
    path::Path,
};

use kvstore_storage::{OpenError, permissions};
use rustix::{
    fs::{FlockOperation, flock},
    io::Errno,
};

use super::open_errors::unusable;

/// A lock on a data directory, released on drop.
#[derive(Debug)]
pub(crate) struct DirectoryLock(File);

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        // Closing the file is not enough, because a freshly forked child process holds a duplicate
        // of the descriptor until it calls `exec`.
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

pub(crate) fn lock(root: &Path) -> Result<DirectoryLock, OpenError> {
    let opened =
        OpenOptions::new().create(true).truncate(false).write(true).open(root.join("LOCK"));
    let lock = opened.map_err(|error| match error.kind() {
        io::ErrorKind::PermissionDenied => permissions::permission_error(root, root.join("LOCK")),
        _ => unusable(root, error),
    })?;

    match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(DirectoryLock(lock)),
        Err(error) => Err(lock_error(root, error)),
    }
}

/// Fails if another process holds the lock. Does not modify the directory. The returned shared lock
/// prevents other processes from opening the store. Returns `None` if the `LOCK` file cannot be
/// opened, for example because it does not exist.
pub(crate) fn check_unlocked(root: &Path) -> Result<Option<DirectoryLock>, OpenError> {
    let Ok(lock) = File::open(root.join("LOCK")) else { return Ok(None) };
    match flock(&lock, FlockOperation::NonBlockingLockShared) {
        Ok(()) => Ok(Some(DirectoryLock(lock))),
        Err(error) => Err(lock_error(root, error)),
    }
}

/// Converts an `flock` error. Only `EWOULDBLOCK` means that another process holds the lock. A
/// network file system that does not support locks returns other errors.
fn lock_error(root: &Path, error: Errno) -> OpenError {
    if error == Errno::WOULDBLOCK {
        return OpenError::InUse(root.to_owned());
    }

    let error = io::Error::from(error);
    unusable(root, format!("its file system cannot lock the LOCK file (flock): {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A directory must be free as soon as it is closed, even if another thread is spawning a
    /// process at that time.
    #[test]
    fn duplicated_descriptor_does_not_keep_the_lock() {
        let root = tempfile::TempDir::new().expect("a directory");
        for _ in 0..2 {
            let held = lock(root.path()).expect("the directory should be unlocked");
            assert!(
                matches!(lock(root.path()), Err(OpenError::InUse(_))),
                "the directory should be locked"
            );
            let duplicate =
                held.0.try_clone().expect("a duplicate descriptor, as a forked child would have");
            drop(held);
            drop(lock(root.path()).expect("the directory should be unlocked again"));
            drop(duplicate);
        }
    }
}
