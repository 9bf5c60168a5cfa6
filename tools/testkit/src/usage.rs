//! Measures the memory use of a process. Mapped files such as the executable are excluded, because
//! their resident size depends on the build and on the kernel's page cache.

/// Returns the resident memory in KiB, or `None` if the process has exited.
#[must_use]
pub fn memory_kib(pid: u32) -> Option<u64> {
    without_mapped_files(pid, "VmRSS:")
}

/// Returns the peak resident memory in KiB, or `None` if the process has exited.
#[must_use]
pub fn peak_memory_kib(pid: u32) -> Option<u64> {
    without_mapped_files(pid, "VmHWM:")
}

fn without_mapped_files(pid: u32, field: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let kib = |name: &str| -> Option<u64> {
        status
            .lines()
            .find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
    };
    // The kernel counts a file on tmpfs as shared memory.
    Some(kib(field)?.saturating_sub(kib("RssFile:")? + kib("RssShmem:")?))
}
