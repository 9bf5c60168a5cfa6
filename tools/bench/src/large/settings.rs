//! Command-line options of the larger-than-memory benchmark.

use clap::Args;

pub(super) const DEFAULT_ENTRIES: u64 = 16_000_000;
/// The read IOPS of the throttled disk.
const DISK_READS: u64 = 18_000;

/// The options of the `large` subcommand.
#[derive(Debug, Args)]
pub(crate) struct LargeBenchCommand {
    /// Number of entries to load
    #[arg(long, value_name = "N", default_value_t = DEFAULT_ENTRIES, value_parser = clap::value_parser!(u64).range(10_000..=1_000_000_000))]
    pub(super) entries: u64,

    /// The server's memory budget
    #[arg(long, value_name = "MIB", default_value_t = 640)]
    pub(super) memory_mb: u64,

    /// The memory limit of the server's cgroup
    #[arg(long, value_name = "MIB", default_value_t = 1_024)]
    pub(super) cap_mb: u64,

    /// Limit on disk read IOPS for the second measurement of random reads
    #[arg(long, value_name = "N", default_value_t = DISK_READS, value_parser = clap::value_parser!(u64).range(100..))]
    pub(super) disk_reads: u64,

    /// Number of connections that send reads
    #[arg(long, value_name = "N", default_value_t = 32)]
    pub(super) readers: usize,

    /// Timeout for loading the entries
    #[arg(long, value_name = "SECONDS", default_value_t = 1_800)]
    pub(super) load_seconds_max: u64,
}
