//! Command-line options that all benchmarks share, and the temporary work directory.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use clap::Args;
use tempfile::TempDir;

use crate::{report::RunPurpose, rounds::Schedule};

/// The numbers of connections at which workloads are measured.
const CONNECTIONS: [usize; 3] = [1, 64, 256];
/// The same for a smoke test (`--quick`).
const QUICK_CONNECTIONS: [usize; 1] = [64];
const QUICK_TIME: Duration = Duration::from_millis(100);

/// Options of all commands.
#[derive(Debug, Args)]
pub(crate) struct Settings {
    /// Measure only this group; can be given several times
    #[arg(long, global = true, value_name = "NAME")]
    only: Vec<String>,

    /// Seconds of each measurement [default: 2; 15 for `large`, 12 for `archive`]
    #[arg(long, global = true, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: Option<u64>,

    /// Rounds of each measurement; the median counts [default: 5, and 3 for `large`]
    #[arg(long, global = true, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=99))]
    rounds: Option<u64>,

    /// Smoke test: one round of a fraction of a second each, 64 connections; its figures are not representative
    #[arg(long, global = true)]
    quick: bool,

    /// Write the results as JSON too
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,

    /// Draw the rates as SVG too
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) svg: Option<PathBuf>,

    /// The kvstore binary [default: the one beside this program]
    #[arg(long, global = true, value_name = "PATH")]
    pub(crate) server: Option<PathBuf>,

    /// The folder for temporary data; it must be on a real disk [default: the system's]
    #[arg(long, global = true, value_name = "DIR")]
    work_dir: Option<PathBuf>,
}

/// The default number of rounds and their default length.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Defaults {
    pub(crate) rounds: u64,
    pub(crate) seconds: u64,
}

impl Settings {
    /// Whether `--only` selects this group.
    pub(crate) fn is_selected(&self, group: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|name| name == group)
    }

    /// Fails if `--only` names an unknown group.
    pub(crate) fn check_only(&self, groups: &[&str]) -> Result<()> {
        for name in &self.only {
            ensure!(
                groups.contains(&name.as_str()),
                "there is no group {name:?}; there are {}",
                groups.join(", ")
            );
        }
        Ok(())
    }

    /// The schedule: options over defaults.
    pub(crate) fn schedule(&self, defaults: Defaults) -> Schedule {
        if self.quick {
            let time = self.seconds.map_or(QUICK_TIME, Duration::from_secs);
            return Schedule { rounds: 1, time, connections: &QUICK_CONNECTIONS };
        }
        let time = Duration::from_secs(self.seconds.unwrap_or(defaults.seconds));
        Schedule {
            rounds: usize::try_from(self.rounds.unwrap_or(defaults.rounds)).unwrap_or(1),
            time,
            connections: &CONNECTIONS,
        }
    }

    pub(crate) const fn purpose(&self) -> RunPurpose {
        if self.quick { RunPurpose::Try } else { RunPurpose::Judge }
    }

    /// The settings for the head of the report.
    pub(crate) fn describe(&self, defaults: Defaults) -> Vec<(&'static str, String)> {
        let Schedule { rounds, time, .. } = self.schedule(defaults);
        let mut all = vec![
            ("rounds", rounds.to_string()),
            ("seconds of each", time.as_secs_f64().to_string()),
        ];
        if self.quick {
            all.push(("note", "a smoke test, whose figures are not representative".to_owned()));
        }
        all
    }

    /// Creates the work directory, which is removed when it is dropped. File systems in memory are refused: fsync is free there.
    pub(crate) fn work_dir(&self) -> Result<TempDir> {
        let parent = self.work_dir.clone().unwrap_or_else(std::env::temp_dir);
        ensure!(
            !is_in_memory(&parent)?,
            "{} is in memory; name a folder on a disk with --work-dir",
            parent.display()
        );
        tempfile::Builder::new()
            .prefix("kvstore-bench-")
            .tempdir_in(&parent)
            .with_context(|| format!("making a folder in {}", parent.display()))
    }
}

/// Whether a folder is on a file system in memory (tmpfs, ramfs), where fsync is free.
pub(crate) fn is_in_memory(path: &Path) -> Result<bool> {
    const TMPFS: i64 = 0x0102_1994;
    const RAMFS: u32 = 0x8584_58f6;
    let kind = rustix::fs::statfs(path)
        .with_context(|| format!("asking for the file system of {}", path.display()))?
        .f_type;
    Ok(kind == TMPFS || kind == i64::from(RAMFS))
}

/// Free bytes on the file system of a folder.
pub(crate) fn free_bytes(path: &Path) -> Result<u64> {
    let stats = rustix::fs::statvfs(path)?;
    Ok(stats.f_bavail.saturating_mul(stats.f_frsize))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn in_memory_file_system_is_detected() {
        assert!(is_in_memory(Path::new("/dev/shm")).unwrap());
        assert!(!is_in_memory(Path::new("/proc")).unwrap());
    }
}
