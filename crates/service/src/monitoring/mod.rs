//! What operators observe: health, the slow log and the audit lines of commits.

pub(crate) mod health;
pub(crate) mod limit_log;
pub(crate) mod nodes;
pub(crate) mod slow_log;
