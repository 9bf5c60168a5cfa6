//! The state with which a session decides whether a request may run under load or on a full disk,
//! and whether it may flush database 0.

pub(crate) mod backup_limiter;
pub(crate) mod cache;
pub(crate) mod large_reads;
pub(crate) mod load;
pub(crate) mod low_space;
pub(crate) mod uploads;
pub(crate) mod writer_markers;
