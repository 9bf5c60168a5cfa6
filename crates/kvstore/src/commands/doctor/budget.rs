//! Checks that the memory budget fits within the machine's memory and the cgroup limit of this
//! process.

use std::{fs, path::Path};

use indicatif::BinaryBytes;

use super::diagnosis::Diagnosis;

const MEMORY_CHECK: &str = "memory";
const SWAP_CHECK: &str = "swap";
/// Swap usage above this number of bytes suggests that memory in active use has been swapped out.
const SWAPPED_MAX: u64 = 256 << 20;

pub(super) fn diagnose(budget_mb: u64) -> Vec<Diagnosis> {
    let machine = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let cgroup_max = cgroup_limit(Path::new("/sys/fs/cgroup"), &groups);
    let mut diagnoses =
        vec![evaluate_budget(budget_mb << 20, meminfo_bytes(&machine, "MemTotal:"), cgroup_max)];
    diagnoses.extend(evaluate_swap(
        meminfo_bytes(&machine, "SwapTotal:"),
        meminfo_bytes(&machine, "SwapFree:"),
    ));
    diagnoses
}

fn evaluate_budget(budget: u64, machine: Option<u64>, group: Option<u64>) -> Diagnosis {
    let (limit, source) = match (machine, group) {
        (Some(machine), Some(group)) if group < machine => {
            (group, "this process may take (cgroup)")
        }
        (Some(machine), _) => (machine, "this machine has"),
        (None, Some(group)) => (group, "this process may take (cgroup)"),
        (None, None) => {
            return Diagnosis::ok(MEMORY_CHECK, "how much this machine has can't be told here");
        }
    };
    let detail = format!(
        "the budget is {} of the {} that {source}",
        BinaryBytes(budget),
        BinaryBytes(limit)
    );
    let recommended_max = limit / 4 * 3;
    let advice = format!("give --memory-mb at most {} here", (recommended_max >> 20).max(1));
    if budget > limit {
        Diagnosis::problem(MEMORY_CHECK, detail, advice)
    } else if budget > recommended_max {
        Diagnosis::warning(
            MEMORY_CHECK,
            format!("{detail}, which leaves little for the rest"),
            advice,
        )
    } else {
        Diagnosis::ok(MEMORY_CHECK, detail)
    }
}

fn evaluate_swap(total: Option<u64>, free: Option<u64>) -> Option<Diagnosis> {
    let used = total?.saturating_sub(free?);
    Some(if used > SWAPPED_MAX {
        let detail = format!(
            "{} are swapped out: this machine has less memory than its programs take",
            BinaryBytes(used)
        );
        Diagnosis::warning(
            SWAP_CHECK,
            detail,
            "give --memory-mb less, or the machine more: a cache that was swapped out is slower \
             than none",
        )
    } else {
        Diagnosis::ok(SWAP_CHECK, "hardly anything is swapped out")
    })
}

/// Returns a field of `/proc/meminfo`, converted to bytes.
fn meminfo_bytes(meminfo: &str, name: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse::<u64>().ok().map(|size_kib| size_kib << 10)
}

/// Returns the lowest memory limit among the cgroups (v1 or v2) that contain this process. `groups`
/// is the content of `/proc/self/cgroup`.
fn cgroup_limit(root: &Path, groups: &str) -> Option<u64> {
    let limits = groups.lines().flat_map(|line| {
        let mut parts = line.splitn(3, ':').skip(1);
        let (controllers, path) =
            (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
        let (base, file) = match controllers {
            "" => (root.to_owned(), "memory.max"),
            controllers if controllers.split(',').any(|name| name == "memory") => {
                (root.join("memory"), "memory.limit_in_bytes")
            }
            _ => return Vec::new(),
        };
        // The limits of ancestor cgroups apply too. In a container, the path may refer to the
        // host's hierarchy and not exist.
        let inner = base.join(path.trim_start_matches('/'));
        inner
            .ancestors()
            .take_while(|dir| dir.starts_with(&base))
            .filter_map(|dir| limit(&dir.join(file)))
            .collect()
    });
    limits.min()
}

/// Reads a limit file. Returns `None` for `max` and for the very large number that cgroup v1 uses
/// to mean unlimited.
fn limit(path: &Path) -> Option<u64> {
    fs::read_to_string(path).ok()?.trim().parse::<u64>().ok().filter(|limit| *limit < 1 << 62)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::doctor::DiagnosisLevel;

    #[test]
    fn lower_of_machine_memory_and_cgroup_limit_applies() {
        let level = |mib: u64, machine: u64, group: Option<u64>| {
            evaluate_budget(mib << 20, Some(machine << 20), group.map(|mib| mib << 20)).level
        };
        assert_eq!(level(512, 4_096, None), DiagnosisLevel::Ok);
        assert_eq!(level(512, 4_096, Some(600)), DiagnosisLevel::Warning);
        assert_eq!(level(512, 4_096, Some(500)), DiagnosisLevel::Problem);
        assert_eq!(level(5_000, 4_096, Some(9_000)), DiagnosisLevel::Problem);
    }

    #[test]
    fn v1_and_v2_limits_are_read_from_ancestor_cgroups() {
        let root = tempfile::TempDir::new().expect("a directory");
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().expect("a parent")).expect("directories");
            fs::write(path, text).expect("a file");
        };
        write("system.slice/kv.service/memory.max", "max\n");
        write("system.slice/memory.max", "1000\n");
        assert_eq!(cgroup_limit(root.path(), "0::/system.slice/kv.service\n"), Some(1_000));
        write("memory/box/memory.limit_in_bytes", "500\n");
        write("memory/memory.limit_in_bytes", "9223372036854771712\n");
        assert_eq!(
            cgroup_limit(root.path(), "4:cpu,memory:/box\n3:cpuset:/box\n0::/\n"),
            Some(500)
        );
        assert_eq!(cgroup_limit(root.path(), "0::/elsewhere\n"), None);
    }

    #[test]
    fn high_swap_usage_is_a_warning() {
        assert_eq!(
            meminfo_bytes("MemTotal:  10 kB\nSwapTotal: 3 kB\n", "SwapTotal:"),
            Some(3 << 10)
        );
        let level =
            |used: u64| evaluate_swap(Some(1 << 30), Some((1 << 30) - used)).expect("known").level;
        assert_eq!(
            (level(0), level(SWAPPED_MAX + 1)),
            (DiagnosisLevel::Ok, DiagnosisLevel::Warning)
        );
    }
}
