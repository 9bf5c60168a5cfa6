//! Configuration of the embedded store.

use std::{path::PathBuf, time::Duration};

use kvstore_storage::{Budget, CacheSettings, MemoryPlan, TimeLimits, limits::RECLAIM_INTERVAL_MS};
use kvstore_types::limits::{
    CHANGES_KEPT_BYTES_DEFAULT, CHANGES_KEPT_HOURS_DEFAULT, FREE_SPACE_FLOOR_BYTES_DEFAULT,
    MEMORY_MB_DEFAULT,
};

/// Retention limits for log records that are no longer needed for replay at startup. A file is
/// deleted once it is outside either limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChangeRetention {
    /// The amount of log that must follow a file before it is deleted.
    pub bytes: u64,
    /// The maximum time since a log file was last written.
    pub age: Duration,
}

impl Default for ChangeRetention {
    fn default() -> Self {
        Self {
            bytes: CHANGES_KEPT_BYTES_DEFAULT,
            age: Duration::from_secs(CHANGES_KEPT_HOURS_DEFAULT * 3_600),
        }
    }
}

#[derive(Debug, Clone)]
pub struct EmbeddedConfig {
    pub data_dir: PathBuf,
    pub memory: MemoryPlan,
    /// The limit on the memory that responses in progress may use. Reads are charged against it.
    pub budget: Budget,
    /// The free-space threshold below which new data is rejected. Compactions can raise it.
    pub min_free_space_bytes: u64,
    /// How much log to retain for change feed readers.
    pub change_retention: ChangeRetention,
    /// The maximum amount of unarchived log to retain. Set only if continuous archiving is enabled.
    pub archive_retention_bytes: Option<u64>,
    /// The keys that the service tier evicts, for which the engine must report and reclaim space.
    pub cache: Option<CacheSettings>,
    /// How often expired entries are deleted, or `None` to never delete them.
    pub reclaim_interval: Option<Duration>,
    pub time_limits: &'static TimeLimits,
}

impl EmbeddedConfig {
    #[must_use]
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        let memory = MemoryPlan::from_mb(MEMORY_MB_DEFAULT);
        Self {
            data_dir: data_dir.into(),
            memory,
            budget: Budget::new(memory.responses),
            change_retention: ChangeRetention::default(),
            archive_retention_bytes: None,
            cache: None,
            min_free_space_bytes: FREE_SPACE_FLOOR_BYTES_DEFAULT,
            reclaim_interval: Some(Duration::from_millis(RECLAIM_INTERVAL_MS)),
            time_limits: TimeLimits::PRODUCTION,
        }
    }
}
