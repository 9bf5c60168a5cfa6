//! `DiskFiller`: another program on the server's disk, which takes blocks or inodes and gives them
//! back.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use rustix::fs::{FallocateFlags, fallocate, fstatvfs};
use rustix::io::Errno;

/// What is left free on the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum FreeSpace {
    /// So many bytes at most.
    Bytes(u64),
    /// All blocks, and no inode.
    NoInodes,
}

/// The smallest piece that is taken, and the allocation unit of the disk images.
const BLOCK: u64 = 4 << 10;

/// The time within which the disk must be full, though a server frees space meanwhile.
const FILL_TIMEOUT: Duration = Duration::from_secs(20);

/// The files of the other program. They stay when this is dropped.
#[derive(Debug, Clone)]
pub(crate) struct DiskFiller {
    dir: PathBuf,
}

impl DiskFiller {
    /// Creates its folder, while the disk has room for one.
    pub(crate) fn new(disk: &Path) -> anyhow::Result<DiskFiller> {
        let dir = disk.join("filler");
        fs::create_dir_all(&dir)?;
        Ok(DiskFiller { dir })
    }

    /// Takes what is free, but for what shall be left.
    pub(crate) async fn fill(&self, free_space: FreeSpace) -> anyhow::Result<()> {
        let dir = self.dir.clone();
        let task = tokio::task::spawn_blocking(move || match free_space {
            FreeSpace::Bytes(bytes) => fill_blocks(&dir, bytes),
            FreeSpace::NoInodes => fill_inodes(&dir),
        });
        task.await?.with_context(|| format!("filling the disk until {free_space:?}"))
    }

    /// Gives everything back.
    pub(crate) async fn release(&self) -> anyhow::Result<()> {
        let dir = self.dir.clone();
        let task = tokio::task::spawn_blocking(move || {
            fs::remove_dir_all(&dir).and_then(|()| fs::create_dir(&dir))
        });
        task.await?.context("making room on the disk")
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
            // A power cut must not make room.
            return Ok(file.sync_all()?);
        }
        match fallocate(&file, FallocateFlags::empty(), file.metadata()?.len(), chunk) {
            Ok(()) => chunk = u64::MAX,
            // Some blocks are for the file's own metadata.
            Err(Errno::NOSPC) => chunk /= 2,
            Err(error) => return Err(error.into()),
        }
    }
    anyhow::bail!("not within {FILL_TIMEOUT:?}")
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
        anyhow::ensure!(Instant::now() < deadline, "not within {FILL_TIMEOUT:?}");
    }
    Ok(File::open(dir)?.sync_all()?)
}
