//! Simulates another program on the server's disk that uses up blocks or inodes and later frees
//! them.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use rustix::fs::{FallocateFlags, fallocate, fstatvfs};
use rustix::io::Errno;

/// How much of the disk to leave free.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum FreeSpace {
    /// At most this many bytes stay free.
    Bytes(u64),
    /// All blocks stay free, but no inodes do.
    NoInodes,
}

/// The smallest allocation, which is the block size of the disk images.
const BLOCK: u64 = 4 << 10;

/// The time limit for filling the disk, during which the server may be freeing space.
const FILL_TIMEOUT: Duration = Duration::from_secs(20);

/// Manages the files that fill the disk. Dropping it does not delete them.
#[derive(Debug, Clone)]
pub(crate) struct DiskFiller {
    dir: PathBuf,
}

impl DiskFiller {
    /// Creates the filler's directory. Call this while the disk still has free space.
    pub(crate) fn new(disk: &Path) -> anyhow::Result<DiskFiller> {
        let dir = disk.join("filler");
        fs::create_dir_all(&dir)?;
        Ok(DiskFiller { dir })
    }

    /// Fills the disk until only `free_space` remains.
    pub(crate) async fn fill(&self, free_space: FreeSpace) -> anyhow::Result<()> {
        let dir = self.dir.clone();
        let task = tokio::task::spawn_blocking(move || match free_space {
            FreeSpace::Bytes(bytes) => fill_blocks(&dir, bytes),
            FreeSpace::NoInodes => fill_inodes(&dir),
        });
        task.await?.with_context(|| format!("filling the disk (leaving {free_space:?})"))
    }

    /// Frees all space that the filler occupies.
    pub(crate) async fn release(&self) -> anyhow::Result<()> {
        let dir = self.dir.clone();
        let task = tokio::task::spawn_blocking(move || {
            fs::remove_dir_all(&dir).and_then(|()| fs::create_dir(&dir))
        });
        task.await?.context("freeing disk space")
    }
}

fn fill_blocks(dir: &Path, free_space: u64) -> anyhow::Result<()> {
    let file = OpenOptions::new().append(true).create(true).open(dir.join("blocks"))?;
    let deadline = Instant::now() + FILL_TIMEOUT;
    let mut chunk = u64::MAX;
    while Instant::now() < deadline {
        let disk = fstatvfs(&file)?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        chunk = chunk.min(free.saturating_sub(free_space)) / BLOCK * BLOCK;
        if chunk == 0 {
            // Sync the allocation so that a power cut does not free the space.
            return Ok(file.sync_all()?);
        }
        match fallocate(&file, FallocateFlags::empty(), file.metadata()?.len(), chunk) {
            Ok(()) => chunk = u64::MAX,
            // The file's own metadata needs some blocks, so try a smaller allocation.
            Err(Errno::NOSPC) => chunk /= 2,
            Err(error) => return Err(error.into()),
        }
    }
    anyhow::bail!("timed out after {FILL_TIMEOUT:?}")
}

fn fill_inodes(dir: &Path) -> anyhow::Result<()> {
    let first_number = fs::read_dir(dir)?.count();
    let deadline = Instant::now() + FILL_TIMEOUT;
    for n in first_number.. {
        match File::create_new(dir.join(format!("{n}"))) {
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::StorageFull => break,
            Err(error) => return Err(error.into()),
        }
        anyhow::ensure!(Instant::now() < deadline, "timed out after {FILL_TIMEOUT:?}");
    }
    Ok(File::open(dir)?.sync_all()?)
}
