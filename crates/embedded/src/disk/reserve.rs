//! The reserve: room on the disk, and inodes, for when there is none left. A start that meets a full disk deletes it, since it has to replay the
//! log, and so does a write that is in the log and can't be applied.

use std::{
    fs::{self, File, OpenOptions},
    io,
    path::Path,
};

use rustix::{
    fs::{FallocateFlags, StatVfs, fallocate, statvfs},
    io::Errno,
};

use super::small_files::remove_if_exists;
use crate::limits::LOG_BYTES_MAX;

pub(crate) const FILE: &str = "RESERVE";
/// Empty files.
pub(crate) const INODES: &str = "RESERVED_INODES";
/// Made for a moment.
const PROBE: &str = "PROBE";
/// What a start of a small store writes.
pub const STARTUP_BYTES: u64 = 16 << 20;
/// The same for a store with a log of full length. With as much room RocksDB goes on after a full disk: it wants to see its largest write buffer
/// free.
pub const RUNNING_BYTES: u64 = LOG_BYTES_MAX + STARTUP_BYTES;
/// Files that a start makes before it deletes any, about.
const RESERVED_INODE_COUNT: u64 = 32;

fn free_bytes(disk: &StatVfs) -> u64 {
    disk.f_bavail.saturating_mul(disk.f_frsize)
}

/// Makes the reserve as large as this at least. Of a smaller disk it takes half of what is free.
pub(crate) fn ensure(root: &Path, bytes: u64) {
    let reserved = statvfs(root).map_err(io::Error::from).and_then(|disk| {
        if disk.f_files > 0 && disk.f_favail > 2 * RESERVED_INODE_COUNT {
            reserve_inodes(&root.join(INODES))?;
        }
        let file =
            OpenOptions::new().create(true).truncate(false).write(true).open(root.join(FILE))?;
        let reserved = file.metadata()?.len();
        let bytes = bytes.min(reserved + free_bytes(&disk) / 2);
        if bytes > reserved {
            Ok(fallocate(&file, FallocateFlags::empty(), 0, bytes)?)
        } else {
            Ok(())
        }
    });
    if let Err(error) = reserved {
        // Some file systems can't keep room.
        tracing::debug!(%error, "no room is kept for a full disk");
    }
}

/// Whether a start would find room.
pub(crate) fn has_space(root: &Path) -> bool {
    let path = root.join(PROBE);
    let result = File::create(&path).and_then(|file| {
        match fallocate(&file, FallocateFlags::empty(), 0, STARTUP_BYTES) {
            // Not every file system can tell.
            Err(Errno::OPNOTSUPP) => Ok(()),
            result => Ok(result?),
        }
    });
    // One that stays is overwritten by the next.
    let _ = fs::remove_file(path);
    result.is_ok()
}

fn reserve_inodes(dir: &Path) -> io::Result<()> {
    if dir.join((RESERVED_INODE_COUNT - 1).to_string()).exists() {
        return Ok(());
    }
    fs::create_dir_all(dir)?;
    (0..RESERVED_INODE_COUNT)
        .try_for_each(|number| File::create(dir.join(number.to_string())).map(drop))
}

/// Gives the room back. `false` where there was none.
pub(crate) fn release(root: &Path) -> io::Result<bool> {
    let (file, inodes) = (root.join(FILE), root.join(INODES));
    let existed = file.exists() || inodes.exists();
    remove_if_exists(&file)?;
    match fs::remove_dir_all(&inodes) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(existed),
    }
}

/// Gives the room back where a start will need it.
pub(crate) fn release_if_full(root: &Path) -> io::Result<()> {
    let disk = statvfs(root)?;
    if free_bytes(&disk) >= STARTUP_BYTES
        && (disk.f_files == 0 || disk.f_favail >= RESERVED_INODE_COUNT)
    {
        return Ok(());
    }
    if release(root)? {
        tracing::warn!(
            "the disk is full: the room that was kept for this start is used. Free some space"
        );
    }
    Ok(())
}
