//! The lock on a data directory (`flock` on its file `LOCK`): one process has the directory at a time.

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
/// A lock on the directory, given back when this is dropped.
#[derive(Debug)]
pub(crate) struct DirectoryLock(File);

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        // Closing the handle is not enough: a process that this one has just started holds a copy of it until it runs its own program.
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

pub(super) fn lock(root: &Path) -> Result<DirectoryLock, OpenError> {
    let opened =
        OpenOptions::new().create(true).truncate(false).write(true).open(root.join("LOCK"));
    let lock = opened.map_err(|error| match error.kind() {
        io::ErrorKind::PermissionDenied => permissions::permission_error(root, root.join("LOCK")),
        _ => OpenError::Unusable { path: root.to_owned(), reason: error.to_string() },
    })?;
    match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(DirectoryLock(lock)),
        Err(error) => Err(lock_error(root, error)),
    }
}

/// Says whether another process holds the lock, and changes nothing. What it returns keeps others from taking it.
pub(super) fn check_unlocked(root: &Path) -> Result<Option<DirectoryLock>, OpenError> {
    let Ok(lock) = File::open(root.join("LOCK")) else { return Ok(None) };
    match flock(&lock, FlockOperation::NonBlockingLockShared) {
        Ok(()) => Ok(Some(DirectoryLock(lock))),
        Err(error) => Err(lock_error(root, error)),
    }
}

/// Only `EWOULDBLOCK` means that another process holds the lock; a network file system without locks has other errors.
fn lock_error(root: &Path, error: Errno) -> OpenError {
    if error == Errno::WOULDBLOCK {
        return OpenError::InUse(root.to_owned());
    }
    let error = io::Error::from(error);
    OpenError::Unusable {
        path: root.to_owned(),
        reason: format!("its file system gives no lock on LOCK (flock): {error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A directory was "in use" right after it was closed, while another thread was starting a process.
    #[test]
    fn duplicated_descriptor_does_not_keep_the_lock() {
        let root = tempfile::TempDir::new().expect("a directory");
        for _ in 0..2 {
            let held = lock(root.path()).expect("it is free");
            assert!(matches!(lock(root.path()), Err(OpenError::InUse(_))), "it is held");
            let duplicate =
                held.0.try_clone().expect("a copy, as a process that is being started has one");
            drop(held);
            drop(lock(root.path()).expect("it is free again"));
            drop(duplicate);
        }
    }
}
