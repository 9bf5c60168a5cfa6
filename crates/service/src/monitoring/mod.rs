//! What operators observe: health, the slow log and the audit lines of commits.

pub(crate) mod backup_tracker;
pub(crate) mod limit_log;
pub(crate) mod nodes;
pub(crate) mod slow_log;
