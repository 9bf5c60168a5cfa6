//! Maps Redis databases, names, patterns and hashes to stored entries.

pub(crate) mod databases;
pub(crate) mod deadline;
pub(crate) mod geo;
pub(crate) mod glob;
pub(crate) mod hash;
pub(crate) mod hyperloglog;
pub(crate) mod listing;
pub(crate) mod subsequence;
