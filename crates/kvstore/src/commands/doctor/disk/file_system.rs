//! Checks that the type of a file system is suitable for the data directory.

use std::path::Path;

use kvstore_embedded::trims_synchronously;

use crate::commands::doctor::{data_dir::file_system_magic, diagnosis::Diagnosis};

const FILE_SYSTEM: &str = "filesystem";

/// How suitable a file system is for the data directory.
enum FileSystemClass {
    Local,
    /// All data is lost on reboot.
    InMemory,
    /// Syncs and locks depend on a network or a user-space program.
    Remote,
    /// Lacks hard links, which online backups require.
    NoHardLinks,
}

pub(super) fn diagnose_file_system(dir: &Path) -> Diagnosis {
    let magic = match file_system_magic(dir) {
        Ok(magic) => magic,
        Err(error) => {
            return Diagnosis::warning(
                FILE_SYSTEM,
                format!("cannot identify the file system: {error}"),
                "check the disk with df --output=fstype",
            );
        }
    };

    let (name, class) = classify_file_system(magic);
    match class {
        FileSystemClass::Local if trims_synchronously(dir) => {
            let detail = format!(
                "{name}, mounted with `discard`: while large files are deleted, syncs wait for \
                 the disk to trim"
            );
            Diagnosis::warning(
                FILE_SYSTEM,
                detail,
                "mount it with `nodiscard`, and trim periodically (systemctl enable fstrim.timer)",
            )
        }
        FileSystemClass::Local => Diagnosis::ok(FILE_SYSTEM, name),
        FileSystemClass::InMemory => {
            let detail = format!("{name} is stored in memory, so a reboot loses all data");
            Diagnosis::warning(FILE_SYSTEM, detail, "put the data on a disk, unless it may be lost")
        }
        FileSystemClass::NoHardLinks => {
            let detail =
                format!("{name} has no hard links, which `kvstore backup` and --backup-dir need");
            Diagnosis::warning(
                FILE_SYSTEM,
                detail,
                "put the data on ext4 or xfs, or back up with `kvstore export`",
            )
        }
        FileSystemClass::Remote => {
            let detail =
                format!("{name} is not a local file system, so syncs and locks may be unreliable");
            Diagnosis::warning(FILE_SYSTEM, detail, "put the data on a local disk")
        }
    }
}

/// Returns the name and class of a file system from its `statfs(2)` magic number.
fn classify_file_system(magic: u64) -> (String, FileSystemClass) {
    let (name, class) = match magic {
        0xef53 => ("ext4", FileSystemClass::Local),
        0x5846_5342 => ("xfs", FileSystemClass::Local),
        0x9123_683e => ("btrfs", FileSystemClass::Local),
        0x2fc1_2fc1 => ("zfs", FileSystemClass::Local),
        0xf2f5_2010 => ("f2fs", FileSystemClass::Local),
        0x794c_7630 => ("overlayfs", FileSystemClass::Local),
        0x0102_1994 => ("tmpfs", FileSystemClass::InMemory),
        0x8584_58f6 => ("ramfs", FileSystemClass::InMemory),
        0x4d44 => ("vfat", FileSystemClass::NoHardLinks),
        0x2011_bab0 => ("exfat", FileSystemClass::NoHardLinks),
        0x6969 => ("nfs", FileSystemClass::Remote),
        0xff53_4d42 | 0xfe53_4d42 => ("smb", FileSystemClass::Remote),
        0x0102_1997 => ("9p", FileSystemClass::Remote),
        0x6573_5546 => ("fuse", FileSystemClass::Remote),
        0x00c3_6400 => ("ceph", FileSystemClass::Remote),
        0x0bd0_0bd0 => ("lustre", FileSystemClass::Remote),
        other => {
            return (format!("unknown file system type {other:#x}"), FileSystemClass::Local);
        }
    };
    (name.to_owned(), class)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Backups fail on these file systems, so the check must warn about them.
    #[test]
    fn file_systems_without_hard_links_are_recognized() {
        for magic in [0x4d44, 0x2011_bab0] {
            assert!(
                matches!(classify_file_system(magic), (_, FileSystemClass::NoHardLinks)),
                "{magic:#x}"
            );
        }
    }
}
