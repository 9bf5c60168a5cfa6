//! Command-line options that all benchmarks share, and the temporary work directory.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use clap::Args;
use tempfile::TempDir;

use crate::rounds::RoundSchedule;

/// The connection counts at which workloads are measured.
const CONNECTIONS: [usize; 3] = [1, 64, 256];
/// The connection counts for a smoke test (`--quick`).
const QUICK_CONNECTIONS: [usize; 1] = [64];
const QUICK_TIME: Duration = Duration::from_millis(100);

/// The options that all subcommands share.
#[derive(Debug, Args)]
pub(crate) struct BenchSettings {
    /// Run only this benchmark group, for example `put`. Can be repeated
    #[arg(long, global = true, value_name = "NAME")]
    only: Vec<String>,

    /// Duration of each measurement in seconds [default: 2; 15 for `large`, 12 for `archive`]
    #[arg(long, global = true, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: Option<u64>,

    /// Number of rounds per measurement, of which the median is reported [default: 5; 3 for
    /// `large`]
    #[arg(long, global = true, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=99))]
    rounds: Option<u64>,

    /// Run a smoke test with one very short round and 64 connections. Its results are not
    /// representative
    #[arg(long, global = true)]
    pub(crate) quick: bool,

    /// Also write the results to this file as JSON
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,

    /// Also draw the throughput as an SVG chart in this file
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) svg: Option<PathBuf>,

    /// Path of the kvstore binary [default: `kvstore` in the same directory as this program]
    #[arg(long, global = true, value_name = "PATH")]
    pub(crate) server: Option<PathBuf>,

    /// Directory for temporary data, which must be on a real disk [default: the system's temporary
    /// directory]
    #[arg(long, global = true, value_name = "DIR")]
    work_dir: Option<PathBuf>,
}

/// A benchmark's default number of rounds and their duration.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RoundDefaults {
    pub(crate) rounds: u64,
    pub(crate) seconds: u64,
}

impl BenchSettings {
    /// Returns whether `--only` selects this group.
    pub(crate) fn is_selected(&self, group: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|name| name == group)
    }

    /// Fails if `--only` names an unknown group.
    pub(crate) fn check_only(&self, groups: &[&str]) -> Result<()> {
        for name in &self.only {
            ensure!(
                groups.contains(&name.as_str()),
                "unknown group {name:?}; the available groups are {}",
                groups.join(", ")
            );
        }
        Ok(())
    }

    /// Returns the schedule, in which command-line options override `defaults`.
    pub(crate) fn schedule(&self, defaults: RoundDefaults) -> RoundSchedule {
        if self.quick {
            let time = self.seconds.map_or(QUICK_TIME, Duration::from_secs);
            return RoundSchedule { rounds: 1, time, connections: &QUICK_CONNECTIONS };
        }
        let time = Duration::from_secs(self.seconds.unwrap_or(defaults.seconds));
        RoundSchedule {
            rounds: usize::try_from(self.rounds.unwrap_or(defaults.rounds)).unwrap_or(1),
            time,
            connections: &CONNECTIONS,
        }
    }

    /// Returns the settings to show at the top of the report.
    pub(crate) fn describe(&self, defaults: RoundDefaults) -> Vec<(&'static str, String)> {
        let RoundSchedule { rounds, time, .. } = self.schedule(defaults);
        let mut all = vec![
            ("rounds", rounds.to_string()),
            ("seconds per round", time.as_secs_f64().to_string()),
        ];
        if self.quick {
            all.push((
                "note",
                "this is a smoke test, so its results are not representative".to_owned(),
            ));
        }
        all
    }

    /// Creates the work directory, which is removed on drop. In-memory file systems are rejected
    /// because fsync costs nothing on them.
    pub(crate) fn work_dir(&self) -> Result<TempDir> {
        let parent = self.work_dir.clone().unwrap_or_else(std::env::temp_dir);
        ensure!(
            !is_in_memory(&parent)?,
            "{} is on an in-memory file system; choose a directory on a disk with --work-dir",
            parent.display()
        );
        tempfile::Builder::new()
            .prefix("kvstore-bench-")
            .tempdir_in(&parent)
            .with_context(|| format!("creating a directory in {}", parent.display()))
    }
}

/// Returns whether `path` is on an in-memory file system (tmpfs or ramfs).
pub(crate) fn is_in_memory(path: &Path) -> Result<bool> {
    const TMPFS: i64 = 0x0102_1994;
    const RAMFS: u32 = 0x8584_58f6;
    let kind = rustix::fs::statfs(path)
        .with_context(|| format!("querying the file system of {}", path.display()))?
        .f_type;
    Ok(kind == TMPFS || kind == i64::from(RAMFS))
}

/// Returns the free bytes on the file system that contains `path`.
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
