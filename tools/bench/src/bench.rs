//! The options and the temporary directory with which a part runs.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use clap::Args;
use tempfile::TempDir;

use crate::{
    report,
    results::{Cell, PartResults},
    rounds::{Contender, Rounds},
};

const QUICK_ROUND: Duration = Duration::from_millis(10);

#[derive(Debug, Args)]
pub(crate) struct BenchSettings {
    /// Duration of a round
    #[arg(long, value_name = "N", default_value_t = 4.0, value_parser = parse_factor)]
    seconds: f64,

    /// Number of rounds per measurement in each run
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,

    /// Multiply the data sizes of `million`, `http`, `traffic`, `long`, `large` and `archive` by this
    /// factor
    #[arg(long, value_name = "N", default_value_t = 1.0, value_parser = parse_factor)]
    scale: f64,

    /// Only check that the benchmarks work, with little data and one very short round
    #[arg(long, conflicts_with_all = ["seconds", "rounds", "scale"])]
    quick: bool,

    /// Path of the kvstore binary [default: `kvstore` in the same directory as this program]
    #[arg(long, value_name = "PATH")]
    server: Option<PathBuf>,
}

pub(crate) struct Bench {
    pub(crate) binary: PathBuf,
    pub(crate) rounds: u8,
    pub(crate) round_time: Duration,
    pub(crate) is_quick: bool,
    scale: f64,
    results: PartResults,
    dir: TempDir,
}

impl Bench {
    pub(crate) fn new(settings: &BenchSettings, results: &PartResults) -> Result<Self> {
        let sibling = std::env::current_exe()?.with_file_name("kvstore");
        let path = settings.server.as_ref().unwrap_or(&sibling);
        let binary = path.canonicalize().with_context(|| {
            format!("kvstore was not found at {}; build it, or use --server", path.display())
        })?;
        let dir = tempfile::Builder::new().prefix("kvstore-bench-").tempdir()?;
        ensure!(
            settings.quick || !is_in_memory(dir.path())?,
            "{} is in memory, so syncs would cost nothing; set TMPDIR to a directory on a disk",
            std::env::temp_dir().display()
        );
        let round_time = Duration::from_secs_f64(settings.seconds);
        Ok(Self {
            binary,
            rounds: if settings.quick { 1 } else { settings.rounds },
            round_time: if settings.quick { QUICK_ROUND } else { round_time },
            is_quick: settings.quick,
            scale: if settings.quick { 0.001 } else { settings.scale },
            results: results.clone(),
            dir,
        })
    }

    /// Prints the machine, the schedule and the versions of the installed servers.
    pub(crate) fn describe(&self) -> Result<()> {
        let hardware = fs::read_to_string("/proc/cpuinfo")? + &fs::read_to_string("/proc/meminfo")?;
        let field = |name| {
            let line = hardware.lines().find_map(|line| line.strip_prefix(name));
            line.unwrap_or("unknown").trim_start_matches([' ', '\t', ':'])
        };
        let cores = std::thread::available_parallelism()?;
        report::line(format!("- {cores} cores, {}, {}", field("model name"), field("MemTotal")));
        report::line(format!("- Rounds: {} of {:?}", self.rounds, self.round_time));
        let peers = ["valkey-server", "redis-server", "kvrocks", "etcd", "psql"];
        for program in peers.into_iter().filter_map(find_program).chain([self.binary.clone()]) {
            let version = output_of(Command::new(program).arg("--version"))?;
            report::line(format!("- {}", version.lines().next().unwrap_or_default()));
        }
        if self.is_quick {
            report::paragraph("This is a smoke test, so its results are not representative.");
        }
        Ok(())
    }

    /// Returns a count that only a smoke test reduces.
    pub(crate) const fn count(&self, full: u64) -> u64 {
        if self.is_quick { full.div_ceil(100) } else { full }
    }

    /// Returns the size of a large data set, to which `--scale` applies.
    pub(crate) fn scaled(&self, size: u64) -> u64 {
        ((size as f64 * self.scale).round() as u64).max(1)
    }

    /// Creates a directory that is removed when the part ends.
    pub(crate) fn new_dir(&self) -> Result<PathBuf> {
        Ok(tempfile::tempdir_in(&self.dir)?.keep())
    }

    pub(crate) fn compare<'a>(
        &self,
        contenders: impl IntoIterator<Item = Contender<'a>>,
    ) -> Result<Rounds> {
        Rounds::run(contenders.into_iter().collect(), self.rounds, self.round_time)
    }

    /// Prints a row, whose name must be unique within the part.
    pub(crate) fn row(&self, name: &str, cells: impl Into<Vec<Cell>>) {
        report::line(format!("| {name} | {} |", self.results.add(name, cells.into()).join(" | ")));
    }

    /// Prints a row whose second column describes its data. The name and the data together must be
    /// unique within the part.
    pub(crate) fn data_row(&self, name: &str, data: &str, cells: impl Into<Vec<Cell>>) {
        self.row(&format!("{name} | {data}"), cells);
    }

    /// Compares two contenders, and prints a row with their rates and their ratio.
    pub(crate) fn compare_and_print<'a>(
        &self,
        name: &str,
        data: &str,
        contenders: impl IntoIterator<Item = Contender<'a>>,
    ) -> Result<()> {
        let rounds = self.compare(contenders).with_context(|| name.to_owned())?;
        self.data_row(name, data, rounds.comparison(0, 1));
        Ok(())
    }
}

#[expect(clippy::disallowed_methods, reason = "a tool reads its own environment")]
pub(crate) fn find_program(name: &str) -> Option<PathBuf> {
    let search_path = std::env::var_os("PATH")?;
    std::env::split_paths(&search_path).map(|dir| dir.join(name)).find(|path| path.is_file())
}

/// Runs a command that must succeed, and returns its standard output.
pub(crate) fn output_of(command: &mut Command) -> Result<String> {
    let program = command.get_program().display().to_string();
    let output = command.output().with_context(|| format!("starting {program}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} failed: {errors}");
    Ok(String::from_utf8(output.stdout)?)
}

fn parse_factor(text: &str) -> Result<f64> {
    let number = text.parse()?;
    ensure!((0.01..=1000.0).contains(&number), "use a number from 0.01 to 1000");
    Ok(number)
}

fn is_in_memory(path: &Path) -> Result<bool> {
    const TMPFS: i64 = 0x0102_1994;
    const RAMFS: i64 = 0x8584_58f6;
    Ok([TMPFS, RAMFS].contains(&rustix::fs::statfs(path)?.f_type))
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
