//! Detects the file system capabilities that affect the store.

use std::{fs, os::unix::fs::MetadataExt as _, path::Path};

/// File system magic numbers from `statfs(2)`.
const EXT4: u64 = 0xef53;
const XFS: u64 = 0x5846_5342;
const BTRFS: u64 = 0x9123_683e;

/// Returns the magic number of the file system that contains `dir`.
fn file_system_type(dir: &Path) -> Option<u64> {
    // Magic numbers have 32 bits. The field is signed on some platforms, so the mask removes the
    // sign extension.
    Some(rustix::fs::statfs(dir).ok()?.f_type as u64 & 0xffff_ffff)
}

/// Returns whether the file system overwrites blocks in place, as ext4 and XFS do. Other file
/// systems are copy-on-write (Btrfs, ZFS) or are not backed by a disk.
pub(crate) fn overwrites_in_place(dir: &Path) -> bool {
    file_system_type(dir).is_some_and(|kind| [EXT4, XFS].contains(&kind))
}

/// Returns whether preallocated space past the end of a file stays allocated, as it does on Btrfs.
pub(crate) fn keeps_preallocated(dir: &Path) -> bool {
    file_system_type(dir) == Some(BTRFS)
}

/// Returns whether the file system supports hard links, which FAT and exFAT do not. Deletes its
/// probe files afterward.
pub(crate) fn supports_hard_links(dir: &Path) -> bool {
    let file = dir.join("link-probe");
    let link = dir.join("link-probe-2");
    let is_linked = fs::write(&file, "").and_then(|()| fs::hard_link(&file, &link)).is_ok();

    // Clean up on a best-effort basis.
    let _ = fs::remove_file(link);
    let _ = fs::remove_file(file);
    is_linked
}

/// Returns whether the file system is ext4 mounted with `discard`. Syncs can then wait while the disk
/// trims freed blocks, especially without a journal. Other file systems trim in the background.
pub fn trims_synchronously(dir: &Path) -> bool {
    let Ok(metadata) = fs::metadata(dir) else { return false };
    if file_system_type(dir) != Some(EXT4) {
        return false;
    }

    let major = rustix::fs::major(metadata.dev());
    let minor = rustix::fs::minor(metadata.dev());
    let device = format!("{major}:{minor}");
    fs::read_to_string("/proc/self/mountinfo").is_ok_and(|mounts| has_discard(&mounts, &device))
}

/// Parses `proc_pid_mountinfo(5)`, whose lines look like
/// `22 27 254:0 / /mnt rw - ext4 /dev/vda rw,discard`. The third field is the device, and the last
/// field lists the file system's options.
fn has_discard(mounts: &str, device: &str) -> bool {
    let device_mounts = mounts.lines().filter(|line| line.split(' ').nth(2) == Some(device));
    let mut options = device_mounts
        .filter_map(|line| line.split(' ').next_back())
        .flat_map(|options| options.split(','));
    options.any(|option| option == "discard")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_discard_option_in_mountinfo() {
        let mounts = "27 1 254:0 / / rw,relatime - ext4 /dev/vda rw,discard,resuid=7\n\
            28 27 254:1 / /a rw,discard - ext4 /dev/vdb rw,nodiscard\n";
        assert!(has_discard(mounts, "254:0"));
        assert!(!has_discard(mounts, "254:1") && !has_discard(mounts, "8:1"));
    }
}
