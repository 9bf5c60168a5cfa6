//! The RocksDB implementation of [`StorageEngine`](crate::StorageEngine), the integrity check for
//! its files, and the migration from data format 1. No other module uses the `rocksdb` crate.

mod backpressure;
mod blob_checksums;
mod blob_values;
mod block_cache;
mod check;
mod column_families;
mod column_family_options;
mod compaction_throttle;
mod compactor;
mod corruption;
mod damage;
mod damage_marker;
mod errors;
mod file_set;
mod files;
mod format_1;
mod key_filter;
mod maintenance;
mod open_database;
mod options;
mod reclaim;
mod reclaim_schedule;
mod reclaim_urgency;
mod relocation;
mod sst_file_options;
mod sst_metadata;
mod stats;
mod storage;
mod sweep;
mod sweep_schedule;
mod working_space;

pub use self::check::{CheckLog, check_database, check_embedded};
#[cfg(test)]
pub(crate) use self::stats::deletes_skipped_by;
pub use self::storage::RocksEngine;
pub(crate) use self::storage::RocksStorage;
