//! RocksDB as the store's [`StorageEngine`](crate::StorageEngine), the check of its files, and the
//! conversion of format 1. No other folder names the crate.

mod backpressure;
mod check;
mod column_families;
mod corruption;
mod errors;
mod files;
mod format_1;
mod options;
mod stats;
mod storage;

pub use self::check::{CheckLog, check_database, check_embedded};
#[cfg(test)]
pub(crate) use self::stats::deletes_skipped_by;
pub use self::storage::RocksEngine;
pub(crate) use self::storage::RocksStorage;
