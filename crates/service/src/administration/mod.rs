//! Operations on the whole store: health, backups, compaction and space usage.

mod archive;
pub(crate) mod backup;
mod compaction;
pub(crate) mod health;
pub(crate) mod scheduled_backups;
pub(crate) mod usage;
