//! Creating, checking and restoring backups, and checking data directories.

mod check;
pub(crate) mod create;
mod restore;
mod scheduled;
