//! The RocksDB implementation of [`StorageEngine`](crate::StorageEngine), the integrity check for
//! its files, and the migration from data format 1. No other module uses the `rocksdb` crate.

mod backpressure;
mod check;
mod column_families;
mod corruption;
mod errors;
mod file_set;
mod format_1;
mod key_filter;
mod maintenance;
mod open_database;
mod options;
mod reclaim;
mod stats;
mod storage;
mod working_space;

pub use self::check::{CheckLog, check_database, check_embedded};
#[cfg(test)]
pub(crate) use self::stats::deletes_skipped_by;
pub use self::storage::RocksEngine;
pub(crate) use self::storage::RocksStorage;
