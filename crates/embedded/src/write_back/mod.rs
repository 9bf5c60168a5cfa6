//! The write-back cache, which consists of the entry cache and a queue of changes that are logged
//! but not yet written to the storage engine.

pub(crate) mod dirty_index;
pub(crate) mod entry_cache;
mod hot_entries;
pub(crate) mod key_state;
pub(crate) mod replay_window;
mod rows;
pub(crate) mod signal;
pub(crate) mod write_set;
