//! Measures the memory use of a process.

/// Returns the peak resident memory in KiB, or `None` if the process has exited. This excludes mapped
/// files such as the executable, whose size depends on how it was compiled.
#[must_use]
pub fn peak_memory_kib(pid: u32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let kib = |name: &str| -> Option<u64> {
        status
            .lines()
            .find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
    };
    // The kernel counts a file on tmpfs as shared memory.
    Some(kib("VmHWM:")?.saturating_sub(kib("RssFile:")? + kib("RssShmem:")?))
}
