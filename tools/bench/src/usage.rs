//! Measures resource usage: the CPU time of the server and of the load generator, and the server's
//! memory.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rustix::{
    param::clock_ticks_per_second,
    time::{ClockId, clock_gettime},
};
use serde::{Deserialize, Serialize};

/// The resource usage of one measurement. Core counts are CPU seconds per second of wall time.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct ResourceUsage {
    pub(crate) server_cores: f64,
    pub(crate) generator_cores: f64,
    /// The resident bytes at the end of the measurement, including mapped files.
    pub(crate) resident: u64,
    /// The part of `resident` that is anonymous memory.
    pub(crate) anonymous: u64,
}

/// Measures the resource usage of a server's process.
pub(crate) struct UsageMeter {
    pid: u32,
    started: Instant,
    server_time_at_start: Duration,
}

impl UsageMeter {
    /// Starts a measurement.
    pub(crate) fn start(pid: u32) -> Result<Self> {
        Ok(Self { pid, started: Instant::now(), server_time_at_start: process_time(pid)? })
    }

    /// Ends the measurement. `generator` is the CPU time that the load generator used during it.
    pub(crate) fn stop(&self, generator: Duration) -> Result<ResourceUsage> {
        let elapsed = self.started.elapsed().as_secs_f64();
        let server = process_time(self.pid)?.saturating_sub(self.server_time_at_start);
        let ProcessMemory { resident, anonymous } = ProcessMemory::read(self.pid)?;
        let cores = |time: Duration| time.as_secs_f64() / elapsed;
        Ok(ResourceUsage {
            server_cores: cores(server),
            generator_cores: cores(generator),
            resident,
            anonymous,
        })
    }
}

/// Returns the CPU time of the calling thread.
pub(crate) fn thread_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

/// Returns the combined user and system CPU time of a process.
fn process_time(pid: u32) -> Result<Duration> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    parse_process_time(&text, clock_ticks_per_second())
        .context("the process's stat file contains no CPU times")
}

fn parse_process_time(stat: &str, ticks_per_second: u64) -> Option<Duration> {
    // The program name is in parentheses and may itself contain spaces and parentheses, so count
    // the fields from the last closing parenthesis.
    let (_, after) = stat.rsplit_once(") ")?;
    let ticks = |field| after.split_whitespace().nth(field)?.parse::<u64>().ok();
    Some(Duration::from_secs_f64((ticks(11)? + ticks(12)?) as f64 / ticks_per_second as f64))
}

/// The memory usage of a process, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProcessMemory {
    /// The resident set size (RSS), including mapped files.
    pub(crate) resident: u64,
    /// Anonymous resident pages.
    pub(crate) anonymous: u64,
}

impl ProcessMemory {
    /// Reads `/proc/PID/status`.
    pub(crate) fn read(pid: u32) -> Result<Self> {
        let text = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        Self::parse(&text).context("no VmRSS and RssAnon in the process's status")
    }

    fn parse(status: &str) -> Option<Self> {
        Some(Self {
            resident: kib_field(status, "VmRSS:")?,
            anonymous: kib_field(status, "RssAnon:")?,
        })
    }
}

/// Returns the peak RSS of a process in bytes, including mapped files.
pub(crate) fn peak_resident(pid: u32) -> Result<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    kib_field(&text, "VmHWM:").context("no VmHWM in the process's status")
}

fn kib_field(status: &str, name: &str) -> Option<u64> {
    let rest = status.lines().find_map(|line| line.strip_prefix(name))?;
    rest.trim().strip_suffix("kB")?.trim().parse::<u64>().ok().map(|kib| kib * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_read_from_a_status_file() {
        let status = "Name:\tx\nVmRSS:\t    2048 kB\nRssAnon:\t    1024 kB\nRssFile:\t 1024 kB\n";
        assert_eq!(
            ProcessMemory::parse(status),
            Some(ProcessMemory { resident: 2 << 20, anonymous: 1 << 20 })
        );
        assert_eq!(ProcessMemory::parse("Name:\tx\n"), None);
    }

    #[test]
    fn current_process_has_nonzero_memory() {
        let memory = ProcessMemory::read(std::process::id()).unwrap();
        assert!(memory.resident >= memory.anonymous && memory.anonymous > 0, "{memory:?}");
    }

    #[test]
    fn times_are_parsed_after_a_name_with_spaces() {
        let stat = "7 (a ) b) S 1 7 7 0 -1 4194304 100 0 0 0 150 50 20 10 20 0 9 0 100 1000 50";
        assert_eq!(parse_process_time(stat, 100), Some(Duration::from_secs(2)));
        assert_eq!(parse_process_time("7 (a) S 1", 100), None);
    }

    #[test]
    fn cpu_work_is_counted_for_process_and_thread() {
        let meter = UsageMeter::start(std::process::id()).unwrap();
        let before = thread_time();
        let mut sum = 0_u64;
        while thread_time() - before < Duration::from_millis(60) {
            sum = std::hint::black_box(sum.wrapping_add(1));
        }
        let usage = meter.stop(thread_time() - before).unwrap();
        assert!(usage.server_cores > 0.0 && usage.generator_cores > 0.0, "{usage:?}");
        assert!(usage.resident >= usage.anonymous && usage.anonymous > 0, "{usage:?}");
    }
}
