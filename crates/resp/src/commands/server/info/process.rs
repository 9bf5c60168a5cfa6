//! The Memory and CPU sections of `INFO`, which come from the process's files in `/proc`.

/// The number of fields in `/proc/self/stat` between the program's name and its CPU times.
const FIELDS_BEFORE_CPU_TIMES: usize = 11;

pub(super) fn memory_section(policy: &str) -> String {
    let [memory, peak] = proc_bytes("/proc/self/status", ["VmRSS:", "VmHWM:"]);
    let [system] = proc_bytes("/proc/meminfo", ["MemTotal:"]);

    let sizes = [
        ("used_memory", memory),
        ("used_memory_rss", memory),
        ("used_memory_peak", peak),
        ("total_system_memory", system),
    ];
    let lines =
        sizes.map(|(name, bytes)| format!("{name}:{bytes}\n{name}_human:{}M\n", bytes >> 20));
    let percent_of_peak = 100.0 * memory as f64 / peak.max(1) as f64;
    format!(
        "{}used_memory_peak_perc:{percent_of_peak:.2}%\nmaxmemory:0\nmaxmemory_policy:{policy}\n",
        lines.concat()
    )
}

/// Reads sizes from a file in `/proc`. A size that the system does not report counts as 0.
fn proc_bytes<const N: usize>(path: &str, names: [&str; N]) -> [u64; N] {
    let status = std::fs::read_to_string(path).unwrap_or_default();
    names.map(|name| {
        let kib = status.lines().find_map(|line| {
            line.strip_prefix(name)?.trim().strip_suffix(" kB")?.parse::<u64>().ok()
        });
        kib.unwrap_or(0) * 1_024
    })
}

pub(super) fn cpu_section() -> String {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The program's name is in parentheses, and can itself contain spaces and parentheses.
    let after_name = stat.rsplit(')').next().unwrap_or_default();
    let times = after_name.split_whitespace().skip(FIELDS_BEFORE_CPU_TIMES);

    // Linux reports these times in hundredths of a second.
    let lines = ["user", "sys"].into_iter().zip(times).filter_map(|(mode, ticks)| {
        Some(format!("used_cpu_{mode}:{:.6}\n", ticks.parse::<f64>().ok()? / 100.0))
    });
    lines.collect()
}
