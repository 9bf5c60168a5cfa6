//! Creates a Linux cgroup (version 1 or 2) that limits the memory of a server under test. The cgroup
//! is removed on drop, so its processes must have exited by then.

use std::{
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail};

const ROOT: &str = "/sys/fs/cgroup";
const MEMBERSHIPS: &str = "/proc/self/cgroup";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CgroupVersion {
    One,
    Two,
}

/// A cgroup that is removed on drop.
#[derive(Debug)]
pub(crate) struct Cgroup {
    version: CgroupVersion,
    dir: PathBuf,
}

impl Cgroup {
    /// Creates a cgroup with the given memory limit.
    ///
    /// # Errors
    /// Fails if the memory controller is missing or not writable.
    pub(crate) fn create(name: &str, limit_bytes: u64) -> Result<Self> {
        let (version, parent) = find_controller("memory", "memory.limit_in_bytes")?;
        let dir = parent.join(format!("kvstore-bench-{}-{name}", std::process::id()));
        fs::create_dir(&dir).with_context(|| format!("creating the cgroup {}", dir.display()))?;
        let group = Self { version, dir };
        match version {
            CgroupVersion::One => {
                group.write("memory.limit_in_bytes", &limit_bytes.to_string())?;
                // This file exists only if swap accounting is enabled.
                let _ = group.write("memory.memsw.limit_in_bytes", &limit_bytes.to_string());
            }
            CgroupVersion::Two => {
                group.write("memory.max", &limit_bytes.to_string())?;
                let _ = group.write("memory.swap.max", "0");
            }
        }
        Ok(group)
    }

    /// Returns a wrapper command that joins the cgroup before it executes the program, so that all
    /// of the program's memory is counted.
    pub(crate) fn wrapper(&self) -> [OsString; 4] {
        let script = r#"echo $$ > "$0" && exec "$@""#;
        ["sh".into(), "-c".into(), script.into(), self.dir.join("cgroup.procs").into()]
    }

    /// Returns the number of processes in the cgroup that the OOM killer has killed.
    pub(crate) fn oom_kills(&self) -> Result<u64> {
        let (file, name) = match self.version {
            CgroupVersion::One => ("memory.oom_control", "oom_kill"),
            CgroupVersion::Two => ("memory.events", "oom_kill"),
        };
        self.field(file, name)
    }

    fn field(&self, file: &str, name: &str) -> Result<u64> {
        let path = self.dir.join(file);
        let text =
            fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))?;
        field(&text, name).with_context(|| format!("no {name} in {}", path.display()))
    }

    fn write(&self, file: &str, text: &str) -> Result<()> {
        let path = self.dir.join(file);
        fs::write(&path, text).with_context(|| format!("writing {}", path.display()))
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.dir) {
            eprintln!("the cgroup {} could not be removed: {error}", self.dir.display());
        }
    }
}

/// Returns the cgroup version and the directory in which to create a cgroup. `file` is a file that
/// exists only in version 1.
///
/// In version 1, the directory is this process's own cgroup, so that the caller's limits also apply
/// to the server. Version 2 allows no controllers below a cgroup that has processes, except at the
/// root.
fn find_controller(controller: &str, file: &str) -> Result<(CgroupVersion, PathBuf)> {
    let v1_dir = Path::new(ROOT).join(controller);
    if v1_dir.join(file).exists() {
        let memberships = fs::read_to_string(MEMBERSHIPS)?;
        let own_dir = own_cgroup(&memberships, controller).map(|path| v1_dir.join(path));
        // A container sees the host's path, but has its own cgroup mounted as the root.
        return Ok((CgroupVersion::One, own_dir.filter(|dir| dir.exists()).unwrap_or(v1_dir)));
    }
    let controllers =
        fs::read_to_string(Path::new(ROOT).join("cgroup.controllers")).unwrap_or_default();
    if controllers.split_whitespace().any(|name| name == controller) {
        let subtree_control = Path::new(ROOT).join("cgroup.subtree_control");
        fs::write(&subtree_control, format!("+{controller}"))
            .with_context(|| format!("writing {}", subtree_control.display()))?;
        return Ok((CgroupVersion::Two, PathBuf::from(ROOT)));
    }
    bail!("no cgroup controller {controller} under {ROOT}")
}

/// Returns the relative path of this process's cgroup in a version 1 hierarchy.
fn own_cgroup<'a>(memberships: &'a str, controller: &str) -> Option<&'a str> {
    memberships.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
        controllers.split(',').any(|name| name == controller).then_some(path)
    })
}

fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_matched_by_their_full_name() {
        let one = "oom_kill_disable 0\nunder_oom 0\noom_kill 3\n";
        assert_eq!(field(one, "oom_kill"), Some(3));
        assert_eq!(field("anon_thp 7\nanon 5\n", "anon"), Some(5));
        assert_eq!(field(one, "anon"), None);
    }

    #[test]
    fn own_cgroup_is_found_for_each_controller() {
        let memberships = "7:blkio:/\n4:cpu,memory:/jobs/build:1\n0::/other\n";
        assert_eq!(own_cgroup(memberships, "memory"), Some("jobs/build:1"));
        assert_eq!(own_cgroup(memberships, "blkio"), Some(""));
        assert_eq!(own_cgroup(memberships, "io"), None);
    }
}
