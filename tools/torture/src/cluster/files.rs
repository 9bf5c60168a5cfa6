//! Inspects and tampers with a node's data directory. It measures sizes, rolls files back to older
//! copies, and flips bytes.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::Context as _;
use kvstore_testkit::Node;
use tokio::process::Command;

/// A flipped byte is at most this far from the end of the log, so that the node reads it during
/// startup.
const LOG_TAIL_BYTES: usize = 256 << 10;

#[derive(Debug, Clone)]
pub(super) struct NodeDataDir(pub(super) PathBuf);

impl NodeDataDir {
    pub(super) fn of(node: &Node) -> Self {
        Self(node.launch.data_dir.clone())
    }

    /// Returns a directory outside the node's disk, in which a copy of its files can be saved.
    pub(super) fn saved_copy(node: &Node) -> Self {
        Self(node.launch.log.with_extension("copy"))
    }

    /// Returns the Raft log files, oldest first.
    pub(super) fn log_files(&self) -> Vec<PathBuf> {
        let mut files = children(&self.0.join("raft"));
        files.retain(|file| file.extension() == Some(OsStr::new("log")));
        files
    }

    pub(super) fn log_bytes(&self) -> u64 {
        disk_usage(&self.0.join("raft"))
    }

    /// Returns the disk usage, excluding quarantined files.
    pub(super) fn disk_usage(&self) -> u64 {
        disk_usage(&self.0).saturating_sub(disk_usage(&self.quarantine_dir()))
    }

    pub(super) fn quarantine_dir(&self) -> PathBuf {
        self.0.join("damaged")
    }

    /// Returns the Raft snapshots that the node is sending or receiving.
    pub(super) fn snapshots(&self) -> Vec<PathBuf> {
        children(&self.0.join("checkpoints"))
    }

    /// Returns how many Raft snapshots the node has installed. Each installation increments the
    /// number of the database directory.
    pub(super) fn snapshots_installed(&self) -> anyhow::Result<u32> {
        let number = self
            .database_dir_name()?
            .strip_prefix("db-")
            .context("unexpected database directory name")?
            .parse::<u32>()?;
        Ok(number.saturating_sub(1))
    }

    pub(super) fn remove(&self) -> anyhow::Result<()> {
        if self.0.exists() {
            fs::remove_dir_all(&self.0)?;
        }
        Ok(())
    }

    /// Copies the directory of a stopped node to `target`, replacing its contents.
    pub(super) async fn copy_to(&self, target: &Self) -> anyhow::Result<()> {
        target.remove()?;
        copy_dir(&self.0, &target.0).await
    }

    /// Replaces the storage engine's files with those of a saved copy, and leaves the log
    /// unchanged.
    pub(super) async fn replace_database_from(&self, copy: &Self) -> anyhow::Result<()> {
        fs::remove_dir_all(self.0.join(self.database_dir_name()?))?;
        copy_dir(&copy.0.join(copy.database_dir_name()?), &self.0.join(self.database_dir_name()?))
            .await
    }

    /// Flips a byte near the end of the log. `selector` is a random number that determines which
    /// byte.
    pub(super) fn flip_log_byte(&self, selector: usize) -> anyhow::Result<()> {
        let file = self.log_files().pop().context("no log file exists")?;
        // Find the end of the written data. The zeros after it are preallocated space.
        let written = fs::read(&file)?
            .iter()
            .rposition(|byte| *byte != 0)
            .context("the log file is empty")?;
        flip_byte(&file, (written - selector % written.clamp(1, LOG_TAIL_BYTES)) as u64)
    }

    /// Flips the byte at `distance` bytes after each occurrence of `text` in the SST and blob
    /// files. Fails if there is no occurrence.
    pub(super) async fn flip_database_bytes(
        &self,
        text: &str,
        distance: u64,
    ) -> anyhow::Result<()> {
        let mut grep = Command::new("grep");
        grep.args([
            "-r",
            "-H",
            "-o",
            "-b",
            "-a",
            "-F",
            "--include=*.blob",
            "--include=*.sst",
            text,
        ])
        .arg(self.0.join(self.database_dir_name()?));
        let found =
            String::from_utf8(grep.env("LC_ALL", "C").stdin(Stdio::null()).output().await?.stdout)?;
        for line in found.lines() {
            let mut parts = line.rsplitn(3, ':').skip(1);
            let (offset, file) =
                parts.next().zip(parts.next()).context("cannot parse the output of grep")?;
            flip_byte(Path::new(file), offset.parse::<u64>()? + distance)?;
        }
        anyhow::ensure!(!found.is_empty(), "{text:?} was not found in any SST or blob file");
        Ok(())
    }

    fn database_dir_name(&self) -> anyhow::Result<String> {
        Ok(fs::read_to_string(self.0.join("CURRENT"))?
            .lines()
            .next()
            .context("CURRENT is empty")?
            .to_owned())
    }
}

/// Returns the sorted entries of a directory. Unreadable entries are skipped because a running node
/// can delete files at any time.
fn children(dir: &Path) -> Vec<PathBuf> {
    let mut children: Vec<_> =
        fs::read_dir(dir).into_iter().flatten().flatten().map(|child| child.path()).collect();
    children.sort();
    children
}

fn disk_usage(path: &Path) -> u64 {
    match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => {
            children(path).iter().map(|child| disk_usage(child)).sum()
        }
        Ok(metadata) => metadata.blocks() * 512,
        Err(_) => 0,
    }
}

async fn copy_dir(from: &Path, to: &Path) -> anyhow::Result<()> {
    let output =
        Command::new("cp").arg("-a").args([from, to]).stdin(Stdio::null()).output().await?;
    anyhow::ensure!(
        output.status.success(),
        "cp: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    // Sync the copy so that a rollback survives a later power cut.
    Ok(rustix::fs::syncfs(File::open(to)?)?)
}

fn flip_byte(path: &Path, offset: u64) -> anyhow::Result<()> {
    let (file, mut byte) = (File::options().read(true).write(true).open(path)?, [0]);
    file.read_exact_at(&mut byte, offset)?;
    Ok(file.write_all_at(&byte.map(|byte| byte ^ 0x10), offset)?)
}
