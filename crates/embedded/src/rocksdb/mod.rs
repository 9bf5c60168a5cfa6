//! The RocksDB implementation of [`StorageEngine`](crate::StorageEngine), the integrity check for
//! its files, and the migration from data format 1. No other module uses the `rocksdb` crate.
//!
//! RocksDB keeps its rows in *SST files*, which are arranged in levels, and large values in *blob
//! files*, to which the rows refer. Flushes add SST files to level 0, and compactions merge them
//! into the *base level* and then into deeper levels, which have higher numbers. A delete writes a
//! *tombstone*. The deleted data is *garbage*, which keeps its space until a compaction drops it.
//!
//! `storage.rs` implements the trait, and `maintenance.rs` runs its background threads.
//!
//! | Folder | Purpose |
//! |---|---|
//! | `options` | Settings, and the memory that databases share |
//! | `backpressure` | Delaying writes while flushes or compactions are behind |
//! | `reclaim` | Returning the space of deleted data to the file system |
//! | `corruption` | Detecting corrupt or missing files, and containing the damage |
//! | `key_filter` | Recognizing missing keys without a lookup |
//! | `check` | The integrity check |
//! | `format_1` | The migration from the first data format |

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
