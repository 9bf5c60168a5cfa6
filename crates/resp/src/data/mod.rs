//! Maps Redis databases, names, patterns and hashes to stored entries.

pub(crate) mod databases;
pub(crate) mod glob;
pub(crate) mod hash;
pub(crate) mod hash_cache;
pub(crate) mod hyperloglog;
pub(crate) mod listing;
mod plain_hash;
