//! Measures free and used disk space, as `df` and `du` do.

use std::{collections::HashSet, fs, os::unix::fs::MetadataExt as _, path::Path};

/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// Returns the free space without caching it, or `u64::MAX` if it is unknown.
pub(crate) fn free_bytes_at(path: &Path) -> u64 {
    rustix::fs::statvfs(path).map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Returns the allocated size of all files under `root`. A file with several hard links, as in a
/// checkpoint, counts once. Files that disappear or cannot be read are skipped.
pub(crate) fn used_bytes_at(root: &Path) -> u64 {
    let mut pending = vec![root.to_owned()];
    let mut seen_inodes = HashSet::new();
    let mut bytes = 0;

    while let Some(dir) = pending.pop() {
        let Ok(entries) = fs::read_dir(dir) else { continue };
        for entry in entries.flatten() {
            let Ok(file) = entry.metadata() else { continue };
            if file.is_dir() {
                pending.push(entry.path());
                continue;
            }

            if file.nlink() > 1 {
                let is_first_link = seen_inodes.insert(file.ino());
                if !is_first_link {
                    continue;
                }
            }
            bytes += file.blocks() * BLOCK_BYTES;
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hard_links_count_once() {
        let dir = tempfile::tempdir().unwrap();
        let (file, nested) = (dir.path().join("file"), dir.path().join("nested"));
        fs::write(&file, [1; 65_536]).unwrap();
        let before = used_bytes_at(dir.path());
        fs::create_dir(&nested).unwrap();
        fs::hard_link(&file, nested.join("link")).unwrap();
        assert!(before > 0 && used_bytes_at(dir.path()) == before);
        fs::remove_file(file).unwrap();
        assert_eq!(used_bytes_at(dir.path()), before);
    }
}
