//! Reserves disk space and inodes for use when the disk is full. The reserve is released if startup
//! needs the space to replay the log, if a logged write cannot be applied, or if a delete cannot be
//! logged or compacted.
//!
//! The *reserve* is a preallocated file and a directory of empty files. None of them holds data, so
//! *releasing* the reserve simply deletes them, and `ensure` creates them again.

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::MetadataExt as _,
    path::Path,
};

use kvstore_storage::creating_directories;
use rustix::{
    fs::{FallocateFlags, StatVfs, fallocate, statvfs},
    io::Errno,
};

use super::small_files::remove_if_exists;
use crate::limits::{LOG_BYTES_MAX, RESERVE_GROWTH_FREE_BYTES_MIN};

pub(crate) const FILE: &str = "RESERVE";
/// The directory of empty files that reserve inodes.
pub(crate) const INODES: &str = "RESERVED_INODES";
/// A temporary file used to test for free space.
const PROBE: &str = "PROBE";
/// The space that a small store needs at startup.
pub const STARTUP_BYTES: u64 = 16 << 20;
/// The space that a store needs at startup if its log has reached `LOG_BYTES_MAX`. The reserve
/// grows to this size while the store is running. This is also enough for RocksDB to recover from a
/// full disk, which requires free space equal to its largest write buffer.
pub const RUNNING_BYTES: u64 = LOG_BYTES_MAX + STARTUP_BYTES;
/// Roughly the number of files that startup creates before it deletes any.
const RESERVED_INODE_COUNT: u64 = 32;
/// The unit in which `stat` reports the allocated size, on every file system.
const STAT_BLOCK_BYTES: u64 = 512;

fn free_bytes(disk: &StatVfs) -> u64 {
    disk.f_bavail.saturating_mul(disk.f_frsize)
}

/// Returns `false` for a file system that allocates inodes dynamically, which reports a total of 0.
const fn has_inode_limit(disk: &StatVfs) -> bool {
    disk.f_files > 0
}

/// Grows the reserve to `bytes`, but uses at most half of the free space. Beyond `STARTUP_BYTES`,
/// it also leaves `RESERVE_GROWTH_FREE_BYTES_MIN` free, so that clients that process job queues can
/// still write. For example, with 120 MiB free, a reserve of 16 MiB grows by at most 24 MiB.
pub(crate) fn ensure(root: &Path, bytes: u64) {
    if let Err(error) = grow(root, bytes) {
        // Some file systems do not support preallocation.
        tracing::debug!(%error, "could not reserve disk space");
    }
}

fn grow(root: &Path, wanted_bytes: u64) -> io::Result<()> {
    let disk = statvfs(root)?;
    let has_spare_inodes = disk.f_favail > 2 * RESERVED_INODE_COUNT;
    if has_inode_limit(&disk) && has_spare_inodes {
        reserve_inodes(&root.join(INODES))?;
    }

    let file = OpenOptions::new().create(true).truncate(false).write(true).open(root.join(FILE))?;
    // The length proves nothing, because a tool that has copied the file may have made it sparse.
    let metadata = file.metadata()?;
    let reserved = metadata.len().min(metadata.blocks() * STAT_BLOCK_BYTES);

    let free = free_bytes(&disk);
    let size_with_half_of_free = reserved + free / 2;
    let spare = free.saturating_sub(RESERVE_GROWTH_FREE_BYTES_MIN);
    // The initial size is reserved even if no space is spare.
    let size_with_spare = (reserved + spare).max(STARTUP_BYTES);

    let bytes = wanted_bytes.min(size_with_half_of_free).min(size_with_spare);
    if bytes > reserved {
        fallocate(&file, FallocateFlags::empty(), 0, bytes)?;
    }
    Ok(())
}

/// Returns whether the disk has enough space for a startup.
pub(crate) fn has_space(root: &Path) -> bool {
    let path = root.join(PROBE);
    let result = File::create(&path).and_then(|file| {
        match fallocate(&file, FallocateFlags::empty(), 0, STARTUP_BYTES) {
            // Assume that there is space if the file system does not support preallocation.
            Err(Errno::OPNOTSUPP) => Ok(()),
            result => Ok(result?),
        }
    });

    // If this fails, the next probe overwrites the file.
    let _ = fs::remove_file(path);
    result.is_ok()
}

fn reserve_inodes(dir: &Path) -> io::Result<()> {
    // The files are created in order, so all of them exist if the last one does.
    let last_file = dir.join((RESERVED_INODE_COUNT - 1).to_string());
    if last_file.exists() {
        return Ok(());
    }

    creating_directories(|| fs::create_dir_all(dir))?;
    for number in 0..RESERVED_INODE_COUNT {
        File::create(dir.join(number.to_string()))?;
    }
    Ok(())
}

/// Deletes the reserve. Returns `false` if there was none.
pub(crate) fn release(root: &Path) -> io::Result<bool> {
    let file = root.join(FILE);
    let inodes = root.join(INODES);
    // A crash during `has_space` leaves the space of a released reserve in this file.
    let probe = root.join(PROBE);
    let existed = file.exists() || inodes.exists() || probe.exists();

    remove_if_exists(&file)?;
    remove_if_exists(&probe)?;
    match fs::remove_dir_all(&inodes) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(existed),
    }
}

/// Deletes the reserve if the disk is too full for a startup.
pub(crate) fn release_if_full(root: &Path) -> io::Result<()> {
    let disk = statvfs(root)?;
    let has_inodes = !has_inode_limit(&disk) || disk.f_favail >= RESERVED_INODE_COUNT;
    if free_bytes(&disk) >= STARTUP_BYTES && has_inodes {
        return Ok(());
    }

    let had_reserve = release(root)?;
    if had_reserve {
        tracing::warn!(
            "the disk is full, so startup is using the reserved space. Free some disk space"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_that_a_crash_has_left_is_released() {
        let dir = tempfile::TempDir::new().unwrap();
        fs::write(dir.path().join(PROBE), "space").unwrap();

        assert!(release(dir.path()).unwrap());
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    }

    #[test]
    fn sparse_reserve_is_allocated_again() {
        for length in [1, STARTUP_BYTES, RUNNING_BYTES] {
            let dir = tempfile::TempDir::new().unwrap();
            let path = dir.path().join(FILE);
            File::create(&path).unwrap().set_len(length).unwrap();

            for wanted in [STARTUP_BYTES, RUNNING_BYTES] {
                ensure(dir.path(), wanted);
                let allocated = fs::metadata(&path).unwrap().blocks() * STAT_BLOCK_BYTES;
                assert!(allocated >= wanted, "{allocated} of {wanted} bytes, length {length}");
            }
        }
    }
}
