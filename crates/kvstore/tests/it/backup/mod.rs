//! Creating, checking and restoring backups, and checking data directories.

mod check;
pub(crate) mod create;
mod failing_jobs;
mod field_ttls;
mod full_disk;
mod function_libraries;
mod restore;
mod scheduled;
