//! `EmbeddedConfig`: what an embedded store needs to know.

use std::{path::PathBuf, time::Duration};

use kvstore_storage::{Budget, MemoryPlan, limits::RECLAIM_INTERVAL_MS};
use kvstore_types::limits::{
    CHANGES_KEPT_BYTES_DEFAULT, CHANGES_KEPT_HOURS_DEFAULT, FREE_SPACE_FLOOR_BYTES_DEFAULT,
    MEMORY_MB_DEFAULT,
};

/// Which changes are kept beyond those that a start may have to replay: the newest, as far as both limits go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChangeRetention {
    /// Bytes of the log's files.
    pub bytes: u64,
    /// Time since a file was written to.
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
    /// What is read is taken out of this: the answers' part of the budget of all requests in flight.
    pub budget: Budget,
    /// Below this much free space, writes other than deletes are refused.
    pub min_free_space_bytes: u64,
    /// Which changes are kept for those who follow them.
    pub change_retention: ChangeRetention,
    /// With a continuous archive: how much log is held, at most, while the archive lacks it.
    pub archive_retention_bytes: Option<u64>,
    /// How often expired entries are deleted; `None` for never.
    pub reclaim_interval: Option<Duration>,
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
            min_free_space_bytes: FREE_SPACE_FLOOR_BYTES_DEFAULT,
            reclaim_interval: Some(Duration::from_millis(RECLAIM_INTERVAL_MS)),
        }
    }
}
