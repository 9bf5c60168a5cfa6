//! The facts that the service tier and a store exchange about the *cache*, which consists of the keys
//! that the operator has declared disposable with `--cache-prefix`.

use std::fmt;

/// The keys that may be evicted, and the space that they may use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CacheSettings {
    prefixes: Vec<String>,
    bytes_max: Option<u64>,
}

impl CacheSettings {
    /// Returns `None` if there is no prefix. Without `bytes_max`, the size follows from the disk.
    #[must_use]
    pub fn new(mut prefixes: Vec<String>, bytes_max: Option<u64>) -> Option<Self> {
        prefixes.sort_unstable();
        // In sorted order, a prefix is followed by the prefixes that it covers, which are dropped.
        prefixes.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
        (!prefixes.is_empty()).then_some(Self { prefixes, bytes_max })
    }

    /// Returns the prefixes in order. None of them covers another one.
    #[must_use]
    pub fn prefixes(&self) -> &[String] {
        &self.prefixes
    }

    #[must_use]
    pub const fn bytes_max(&self) -> Option<u64> {
        self.bytes_max
    }

    #[must_use]
    pub fn covers(&self, key: &str) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }
}

/// Writes the settings as flags. Cluster nodes compare this text.
impl fmt::Display for CacheSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "--cache-prefix {}", self.prefixes.join(","))?;
        match self.bytes_max {
            Some(bytes) => write!(f, " --cache-max-mb {}", bytes >> 20),
            None => Ok(()),
        }
    }
}

/// The disk space of a store that has a cache.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CacheRoom {
    /// The space that all data takes, including the garbage that awaits a compaction.
    pub data_bytes: u64,
    /// The size that all live data may reach. Garbage does not affect it.
    pub live_bytes_max: u64,
    /// How much the cache may write before space must be reclaimed.
    pub cache_free_bytes: u64,
    /// How much other data may be written before the store rejects it.
    pub durable_free_bytes: u64,
    /// Counts the searches for garbage that have found nothing to reclaim.
    pub clean_rounds: u64,
}
