//! Examines the database at startup, for health responses and for `kvstore doctor`.

pub(super) mod citus_workers;
pub(super) mod examine;
pub(super) mod other_roles;
pub(super) mod startup;
pub(super) mod statistics;
pub(super) mod web_access_monitor;
