//! RocksDB as the store's [`Tables`](crate::Tables), the check of its files, and the conversion of format 1. No other folder names the crate.

mod backpressure;
mod check;
mod damage;
mod errors;
mod families;
mod files;
mod format_1;
mod options;
mod stats;
mod tables;

pub use self::check::{CheckLog, check_database, check_embedded};
#[cfg(test)]
pub(crate) use self::stats::deletes_skipped_by;
pub use self::tables::RocksEngine;
pub(crate) use self::tables::RocksTables;
