//! The unreadable end of a log. Recovery moves it to a *quarantine* directory instead of deleting
//! it, so that an operator can inspect it.

use std::{
    fs::{self, File},
    io::{self, Read as _, Seek as _, SeekFrom},
    path::{Path, PathBuf},
};

use kvstore_storage::create_private_dir;

use super::{
    segment::{self, SegmentName},
    tail::has_only_zeros_after_header,
};

/// The unreadable tail of a log.
#[derive(Debug, Clone)]
pub struct CorruptTail {
    pub(crate) file: PathBuf,
    pub(crate) offset: u64,
    /// The length of the tail, up to its last nonzero byte.
    pub(crate) bytes: u64,
    pub(crate) reason: String,
    /// Whether valid records follow, which means that the corrupt data had been acknowledged.
    pub has_later_records: bool,
    /// The segments after the corrupt one.
    pub(super) later: Vec<SegmentName>,
}

impl std::fmt::Display for CorruptTail {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let after = if self.has_later_records { ", and valid records follow" } else { "" };
        write!(f, "{} from offset {}: {}{after}", self.file.display(), self.offset, self.reason)
    }
}

impl CorruptTail {
    /// Copies the tail to `quarantine_dir` and moves the later segments there. Returns the path of
    /// the copy.
    pub(super) fn quarantine(&self, quarantine_dir: &Path) -> io::Result<PathBuf> {
        create_private_dir(quarantine_dir)?;
        let quarantined = unused_path(quarantine_dir, &self.file, self.offset)?;
        self.copy_to(&quarantined)?;

        for name in &self.later {
            // A preallocated segment that was never used contains only zeros.
            if has_only_zeros_after_header(name)? {
                fs::remove_file(&name.path)?;
            } else {
                fs::rename(&name.path, unused_path(quarantine_dir, &name.path, 0)?)?;
            }
        }

        segment::sync_parent(&quarantined)?;
        segment::sync_parent(&self.file)?;
        Ok(quarantined)
    }

    fn copy_to(&self, path: &Path) -> io::Result<()> {
        let mut from = File::open(&self.file)?;
        from.seek(SeekFrom::Start(self.offset))?;

        let mut to = File::create_new(path)?;
        io::copy(&mut from.take(self.bytes), &mut to)?;
        to.sync_all()
    }
}

/// Returns an unused path in `quarantine_dir` for the part of a segment that starts at `offset`.
fn unused_path(quarantine_dir: &Path, segment: &Path, offset: u64) -> io::Result<PathBuf> {
    let name = segment.file_name().ok_or(io::ErrorKind::InvalidInput)?.to_string_lossy();
    for number in 1..=u32::MAX {
        let path = quarantine_dir.join(format!("{name}-from-{offset}-{number}"));
        if !path.exists() {
            return Ok(path);
        }
    }
    Err(io::ErrorKind::AlreadyExists.into())
}
