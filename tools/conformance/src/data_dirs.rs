//! Helpers for tests that use data directories. The tests of `kvstore-embedded` and
//! `kvstore-cluster` share them.

use std::{fs, path::Path, time::Duration};

use kvstore_embedded::EmbeddedConfig;
use kvstore_storage::{MemoryPlan, TimeLimits};

/// Returns a test configuration that uses little memory, requires no free disk space and has long
/// time limits.
pub fn config(dir: &Path, reclaim_interval: Option<Duration>) -> EmbeddedConfig {
    EmbeddedConfig {
        memory: MemoryPlan::from_mb(64),
        min_free_space_bytes: 0,
        reclaim_interval,
        time_limits: TimeLimits::LONG,
        ..EmbeddedConfig::new(dir)
    }
}

/// Copies a data directory. The store may be open, but then the copy is consistent only if the
/// store writes nothing during the copy, apart from reclaiming expired entries.
pub fn copy_dir(from: &Path, to: &Path) -> std::io::Result<()> {
    fs::create_dir(to)?;
    let mut items = fs::read_dir(from)?.collect::<Result<Vec<_>, _>>()?;
    // Copy the `MARK` file (the log's high-water mark) first, because after a real crash it is
    // never ahead of the log.
    items.sort_by_key(|item| item.file_name() != "MARK");
    for item in items {
        let target = to.join(item.file_name());
        if item.file_type()?.is_dir() {
            copy_dir(&item.path(), &target)?;
        } else {
            fs::copy(item.path(), target)?;
        }
    }
    Ok(())
}
