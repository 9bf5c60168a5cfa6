//! The write-back cache: entries in memory, and the queue of changes that the log has and the tables lack.

pub(crate) mod entry_cache;
pub(crate) mod overlay;
mod rows;
pub(crate) mod signal;
pub(crate) mod write_set;
