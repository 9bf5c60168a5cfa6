//! Maps Redis databases, names, patterns and hashes to stored entries, and has the algorithms
//! behind commands. [`Deadline`](deadline::Deadline) limits the time of slow work, such as matching
//! a pattern.

pub(crate) mod databases;
pub(crate) mod deadline;
pub(crate) mod geo;
pub(crate) mod glob;
pub(crate) mod hyperloglog;
pub(crate) mod listing;
pub(crate) mod subsequence;
