//! Checks the free space, file system type and sync latency of the disk that contains, or will
//! contain, the data directory.

use std::{
    fs::OpenOptions,
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::Path,
    time::{Duration, Instant},
};

use indicatif::BinaryBytes;
use kvstore_embedded::trims_synchronously;
use rustix::{
    fs::{OFlags, statvfs},
    io::Errno,
};

use super::{
    data_dir::{file_system_magic, nearest_existing},
    diagnosis::Diagnosis,
};
use crate::settings::ServerSettings;

const SPACE: &str = "space";
const FILE_SYSTEM: &str = "filesystem";
const SYNC: &str = "sync";
/// Free space below this multiple of the threshold for rejecting writes causes a warning.
const LOW_SPACE_FACTOR: u64 = 4;
const FREE_INODES_MIN: u64 = 10_000;
const SYNC_SAMPLES: usize = 32;
/// The data that is appended before each measured sync.
const SYNC_BLOCK: [u8; 4096] = [0x5a; 4096];
/// Every durable write waits for a sync, so a higher sync latency is noticeable.
const SLOW_SYNC_THRESHOLD: Duration = Duration::from_millis(20);
/// No disk syncs this fast, so a lower latency means that some layer acknowledges syncs early.
const IMPLAUSIBLY_FAST_SYNC: Duration = Duration::from_micros(15);

pub(super) fn diagnose(settings: &ServerSettings) -> Vec<Diagnosis> {
    let data_dir =
        std::path::absolute(&settings.data_dir).unwrap_or_else(|_| settings.data_dir.clone());
    let dir = nearest_existing(&data_dir);
    let threshold_bytes = settings.free_space_floor_mb << 20;
    vec![diagnose_space(dir, threshold_bytes), diagnose_file_system(dir), diagnose_sync(dir)]
}

fn diagnose_space(dir: &Path, threshold: u64) -> Diagnosis {
    let disk = match statvfs(dir) {
        Ok(disk) => disk,
        Err(error) => {
            return Diagnosis::warning(
                SPACE,
                format!("the free space can't be read: {error}"),
                "check the disk with df",
            );
        }
    };

    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    let free_text = BinaryBytes(free);
    let threshold_text = BinaryBytes(threshold);
    // A file system without a fixed number of inodes reports a total of zero.
    let has_inode_limit = disk.f_files > 0;

    if free < threshold {
        let detail = format!(
            "{free_text} are free, below the threshold of {threshold_text}, so new data is rejected"
        );
        Diagnosis::problem(SPACE, detail, "free disk space, or move the data to a larger disk")
    } else if free < threshold.saturating_mul(LOW_SPACE_FACTOR) {
        let detail = format!("{free_text} are free; new data is rejected below {threshold_text}");
        Diagnosis::warning(SPACE, detail, "free disk space soon, because compaction needs it")
    } else if has_inode_limit && disk.f_favail < FREE_INODES_MIN {
        let detail = format!("{free_text} are free, but only {} inodes remain", disk.f_favail);
        Diagnosis::warning(SPACE, detail, "remove small files elsewhere on this file system")
    } else {
        Diagnosis::ok(
            SPACE,
            format!("{free_text} are free; new data is rejected below {threshold_text}"),
        )
    }
}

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

fn diagnose_file_system(dir: &Path) -> Diagnosis {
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

fn diagnose_sync(dir: &Path) -> Diagnosis {
    match measure(dir) {
        Ok((median, slowest)) => evaluate_sync(median, slowest),
        Err(error) if error.raw_os_error() == Some(Errno::OPNOTSUPP.raw_os_error()) => {
            Diagnosis::ok(SYNC, "not measured, because this file system does not support O_TMPFILE")
        }
        Err(error) => {
            let detail = format!("cannot measure the sync time in {}: {error}", dir.display());
            Diagnosis::warning(SYNC, detail, "run this command as the server's user")
        }
    }
}

fn evaluate_sync(median: Duration, slowest: Duration) -> Diagnosis {
    let detail = format!(
        "a sync takes {} (slowest of {SYNC_SAMPLES}: {})",
        format_millis(median),
        format_millis(slowest)
    );

    if median > SLOW_SYNC_THRESHOLD {
        let advice = "each write waits for a sync, so use a disk with power-loss protection";
        return Diagnosis::warning(SYNC, detail, advice);
    }

    if median < IMPLAUSIBLY_FAST_SYNC {
        let detail = format!("{detail}, which is implausibly fast");
        return Diagnosis::warning(
            SYNC,
            detail,
            "check that this is not a RAM disk, and that no storage layer ignores syncs",
        );
    }

    Diagnosis::ok(SYNC, detail)
}

fn format_millis(time: Duration) -> String {
    format!("{:.2} ms", time.as_secs_f64() * 1_000.0)
}

/// Appends and syncs one block repeatedly, and returns the median and maximum latency. Uses an
/// unnamed temporary file, so nothing is left behind.
fn measure(dir: &Path) -> io::Result<(Duration, Duration)> {
    let flags = i32::try_from(OFlags::TMPFILE.bits()).map_err(io::Error::other)?;
    let mut file = OpenOptions::new().write(true).custom_flags(flags).mode(0o600).open(dir)?;

    let mut times = Vec::with_capacity(SYNC_SAMPLES);
    for _ in 0..SYNC_SAMPLES {
        file.write_all(&SYNC_BLOCK)?;
        let started = Instant::now();
        file.sync_data()?;
        times.push(started.elapsed());
    }

    times.sort();
    let median = times.get(SYNC_SAMPLES / 2).copied().unwrap_or_default();
    let slowest = times.last().copied().unwrap_or_default();
    Ok((median, slowest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::doctor::DiagnosisLevel;

    #[test]
    fn slow_or_implausibly_fast_sync_is_a_warning() {
        let level =
            |micros| evaluate_sync(Duration::from_micros(micros), Duration::from_secs(1)).level;
        assert_eq!(
            (level(1), level(200), level(50_000)),
            (DiagnosisLevel::Warning, DiagnosisLevel::Ok, DiagnosisLevel::Warning)
        );
    }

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
