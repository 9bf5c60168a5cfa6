//! Describes the hardware and kernel on which results were measured, and the versions of the
//! measured programs.

use std::{fmt, path::Path, time::Duration};

use serde::Serialize;
use tokio::process::Command;

/// The timeout for running a program with `--version`.
const VERSION_TIMEOUT: Duration = Duration::from_secs(5);

/// The environment of a benchmark run.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Machine {
    cores: usize,
    processor: String,
    memory_mb: u64,
    kernel: String,
}

impl Machine {
    /// Reads this machine's properties from `/proc`.
    pub(crate) fn detect() -> Self {
        let field = |path: &str, name: &str| -> Option<String> {
            let text = std::fs::read_to_string(path).ok()?;
            let line = text.lines().find_map(|line| line.strip_prefix(name))?;
            Some(line.trim_start_matches([' ', '\t', ':']).trim().to_owned())
        };
        let memory = field("/proc/meminfo", "MemTotal")
            .and_then(|text| text.trim_end_matches(" kB").parse::<u64>().ok());
        Self {
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            processor: field("/proc/cpuinfo", "model name")
                .unwrap_or_else(|| "unknown processor".to_owned()),
            memory_mb: memory.unwrap_or(0) / 1024,
            kernel: field("/proc/sys/kernel/osrelease", "")
                .unwrap_or_else(|| "unknown kernel".to_owned()),
        }
    }
}

impl fmt::Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "machine: {} cores, {}, {} MB of memory, Linux {}",
            self.cores, self.processor, self.memory_mb, self.kernel
        )
    }
}

/// Returns the first line that `program --version` prints.
pub(crate) async fn program_version(program: &Path) -> Option<String> {
    let command = Command::new(program).arg("--version").kill_on_drop(true).output();
    let output = tokio::time::timeout(VERSION_TIMEOUT, command).await.ok()?.ok()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    text.lines().next().map(|line| line.trim().to_owned()).filter(|line| !line.is_empty())
}
