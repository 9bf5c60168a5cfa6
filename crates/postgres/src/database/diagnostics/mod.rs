//! Examines the database at startup, for health responses and for `kvstore doctor`.

pub(crate) mod citus_workers;
pub(crate) mod examine;
pub(crate) mod startup;
pub(crate) mod statistics;
