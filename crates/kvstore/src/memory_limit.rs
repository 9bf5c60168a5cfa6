//! Finds out how much memory this process may use, and derives the default memory budget from it.

use std::{fs, path::Path};

use kvstore_types::limits::MEMORY_MB_DEFAULT;

use crate::limits::MEMORY_MB_MIN;

/// In cgroup v1, a limit of at least this size means that there is no limit.
const CGROUP_V1_UNLIMITED_BYTES: u64 = 1 << 62;

/// The lower of the machine's memory and the cgroup limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MemoryLimit {
    pub(crate) bytes: u64,
    pub(crate) is_cgroup: bool,
}

impl MemoryLimit {
    /// Returns `None` if neither limit can be read, as in some sandboxes.
    pub(crate) fn of_this_process() -> Option<Self> {
        let meminfo = fs::read_to_string("/proc/meminfo").unwrap_or_default();
        Self::lower_of(meminfo_bytes(&meminfo, "MemTotal:"), own_cgroup_limit())
    }

    pub(crate) fn lower_of(machine: Option<u64>, cgroup: Option<u64>) -> Option<Self> {
        let machine = machine.map(|bytes| Self { bytes, is_cgroup: false });
        let cgroup = cgroup.map(|bytes| Self { bytes, is_cgroup: true });
        machine.into_iter().chain(cgroup).min_by_key(|limit| limit.bytes)
    }
}

/// Returns the default budget in MiB. It is at most half of the cgroup limit, because that limit
/// also covers the page cache, socket buffers and the server's fixed overhead.
pub(crate) fn default_budget_mb() -> u64 {
    let Some(limit_bytes) = own_cgroup_limit() else { return MEMORY_MB_DEFAULT };
    let limit_mb = limit_bytes >> 20;
    (limit_mb / 2).clamp(MEMORY_MB_MIN, MEMORY_MB_DEFAULT)
}

/// Returns the largest recommended budget, in bytes, under the memory limit `limit`. A quarter of
/// the limit is left for memory that the budget does not cover, such as the page cache.
pub(crate) const fn recommended_budget_max(limit: u64) -> u64 {
    limit / 4 * 3
}

/// Says how to make the budget fit under the memory limit `limit`.
pub(crate) fn budget_advice(limit: u64) -> String {
    let budget_mb_max = recommended_budget_max(limit) >> 20;
    if budget_mb_max >= MEMORY_MB_MIN {
        return format!("set --memory-mb to at most {budget_mb_max}");
    }
    format!(
        "provide at least {} MiB of memory, which is twice the smallest --memory-mb of \
         {MEMORY_MB_MIN}",
        2 * MEMORY_MB_MIN
    )
}

/// Returns a field of `/proc/meminfo`, converted to bytes.
pub(crate) fn meminfo_bytes(meminfo: &str, name: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
    let size_kib: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(size_kib << 10)
}

fn own_cgroup_limit() -> Option<u64> {
    cgroup_limit(Path::new("/sys/fs/cgroup"), &fs::read_to_string("/proc/self/cgroup").ok()?)
}

/// Returns the lowest memory limit among the cgroups (v1 or v2) that contain this process. `groups`
/// is the content of `/proc/self/cgroup`.
fn cgroup_limit(root: &Path, groups: &str) -> Option<u64> {
    groups.lines().filter_map(|line| hierarchy_limit(root, line)).min()
}

/// Returns the lowest memory limit in one cgroup hierarchy. `line` has the form
/// `ID:CONTROLLERS:PATH`, and the list of controllers is empty for cgroup v2.
fn hierarchy_limit(root: &Path, line: &str) -> Option<u64> {
    let mut parts = line.splitn(3, ':');
    let _hierarchy_id = parts.next();
    let controllers = parts.next().unwrap_or_default();
    let path = parts.next().unwrap_or_default();

    // Above `memory.high`, the kernel does not kill a process, but throttles it until it is useless.
    let (base, files): (_, &[&str]) = if controllers.is_empty() {
        (root.to_owned(), &["memory.max", "memory.high"])
    } else if controllers.split(',').any(|name| name == "memory") {
        (root.join("memory"), &["memory.limit_in_bytes", "memory.stat"])
    } else {
        return None;
    };

    // Read every ancestor too, because its limit also applies. Skip missing directories,
    // because in a container, `path` may name a cgroup that is only visible on the host.
    let innermost = base.join(path.trim_start_matches('/'));
    let directories = innermost.ancestors().take_while(|dir| dir.starts_with(&base));
    let paths = directories.flat_map(|dir| files.iter().map(|file| dir.join(file)));
    paths.filter_map(|path| limit(&path)).min()
}

/// Reads the limit in a file. Returns `None` for `max` and for the very large number that cgroup v1
/// uses to mean unlimited.
fn limit(path: &Path) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;

    // A container cannot see the cgroups above its own, but `memory.stat` reports their limit.
    let inherited = text.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
    let bytes: u64 = inherited.unwrap_or(&text).trim().parse().ok()?;
    (bytes < CGROUP_V1_UNLIMITED_BYTES).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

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

        for (high, expected) in [("max\n", 1_000), ("2000\n", 1_000), ("700\n", 700)] {
            write("system.slice/kv.service/memory.high", high);
            assert_eq!(cgroup_limit(root.path(), "0::/system.slice/kv.service\n"), Some(expected));
        }
    }

    #[test]
    fn v1_limit_of_an_invisible_parent_is_read_from_the_statistics() {
        let unlimited = "9223372036854771712";
        for (own, inherited, expected) in [
            (unlimited, "300", Some(300)),
            ("500", "300", Some(300)),
            ("200", "300", Some(200)),
            ("200", "", Some(200)),
            (unlimited, unlimited, None),
        ] {
            let root = tempfile::TempDir::new().expect("a directory");
            let dir = root.path().join("memory");
            let statistics = format!(
                "cache 7\nhierarchical_memsw_limit 9\nhierarchical_memory_limit {inherited}\nrss 8\n"
            );
            fs::create_dir(&dir).expect("a directory");
            fs::write(dir.join("memory.limit_in_bytes"), own).expect("a file");
            fs::write(dir.join("memory.stat"), statistics).expect("a file");

            for groups in ["4:memory:/\n", "4:cpu,memory:/pod/box\n0::/\n"] {
                assert_eq!(cgroup_limit(root.path(), groups), expected, "{own} in {inherited}");
            }
        }
    }
}
