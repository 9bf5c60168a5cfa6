//! The write-back cache, which consists of the entry cache and a queue of changes that are logged
//! but not yet written to the storage engine.

pub(crate) mod entry_cache;
pub(crate) mod overlay;
mod rows;
pub(crate) mod signal;
pub(crate) mod write_set;
