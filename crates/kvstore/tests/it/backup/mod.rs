//! Creating, checking and restoring backups, and checking data directories.

mod check;
pub(crate) mod create;
mod failing_jobs;
mod full_disk;
mod restore;
mod scheduled;
