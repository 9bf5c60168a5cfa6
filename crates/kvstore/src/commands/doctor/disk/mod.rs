//! Checks the free space, file system type and sync latency of the disk that contains, or will
//! contain, the data directory.

mod file_system;
mod sync;

use std::path::Path;

use indicatif::BinaryBytes;
use rustix::fs::statvfs;

use self::{file_system::diagnose_file_system, sync::diagnose_sync};
use super::{data_dir::nearest_existing, diagnosis::Diagnosis};
use crate::settings::ServerSettings;

const SPACE: &str = "space";
/// Free space below this multiple of the threshold for rejecting writes causes a warning.
const LOW_SPACE_FACTOR: u64 = 4;
const FREE_INODES_MIN: u64 = 10_000;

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
