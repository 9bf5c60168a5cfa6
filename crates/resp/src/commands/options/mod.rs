//! Parses the arguments that several groups of commands have in common.

pub(super) mod counts;
pub(super) mod expire_time;
pub(super) mod scan;
pub(super) mod timeouts;
