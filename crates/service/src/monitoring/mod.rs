//! The records that operators observe: the slow log, and the state of backups and of other nodes.

pub(crate) mod backup_tracker;
pub(crate) mod limit_log;
pub(crate) mod nodes;
pub(crate) mod slow_log;
