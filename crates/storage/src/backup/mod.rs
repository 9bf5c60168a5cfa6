//! Copies of a store: checkpoints of a running one, backups in a directory, and what a check of either reports.

pub(crate) mod check_report;
pub(crate) mod checkpoint;
pub(crate) mod collection;
pub(crate) mod directory;
pub(crate) mod location;
pub(crate) mod writer;
