//! Maps Redis databases, names, patterns and hashes to stored entries.

pub(crate) mod databases;
pub(crate) mod geo;
pub(crate) mod glob;
pub(crate) mod hash;
pub(crate) mod hash_cache;
mod hash_conversion;
pub(crate) mod hash_element;
mod hash_index;
pub(crate) mod hyperloglog;
mod hyperloglog_estimate;
pub(crate) mod listing;
pub(crate) mod open_hash;
mod plain_hash;
pub(crate) mod subsequence;
