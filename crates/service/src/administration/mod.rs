//! Operations on the whole store: backups, compaction and space usage.

mod archive;
pub(crate) mod backup;
pub(crate) mod backup_limiter;
pub(crate) mod backup_tracker;
mod compaction;
pub(crate) mod scheduled_backups;
pub(crate) mod usage;
