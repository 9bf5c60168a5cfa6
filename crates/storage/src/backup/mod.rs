//! Checkpoints of a running store, backups stored in a directory, and the results of checking
//! either one.

pub(crate) mod check_report;
pub(crate) mod checkpoint;
mod chunk;
pub(crate) mod collection;
pub(crate) mod directory;
pub(crate) mod location;
mod names;
pub(crate) mod new_backup;
mod removal;
pub(crate) mod writer;
