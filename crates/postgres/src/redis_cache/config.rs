//! What a cache needs to know: where Redis is, and its times.

use std::{fmt, path::PathBuf, time::Duration};

use kvstore_storage::Budget;

use crate::{
    limits::CACHE_REMOVAL_MS,
    redis_cache::limits::{
        CACHE_CLOCK_MARGIN_MS, CACHE_COMPARE_ONE_IN, CACHE_LAPSE_MS, CACHE_LEASE_MARGIN_MS,
        CACHE_LEASE_MS, CACHE_MARK_SECONDS, CACHE_REPLY_MS_MAX,
    },
};

#[derive(Clone)]
pub struct CacheConfig {
    /// Where Redis is: `redis://[user:password@]host:port[/database]`, `rediss://` for the same with TLS, or `unix:///path`. `None` for a
    /// node without a cache.
    pub url: Option<String>,
    /// With `rediss://`: a file with the certificates of the authorities that are trusted; `None` for those of the machine.
    pub ca_file: Option<PathBuf>,
    pub times: CacheTimes,
    /// What is read is taken out of this: the budget of all requests in flight.
    pub budget: Budget,
}

impl CacheConfig {
    #[must_use]
    pub fn new(url: impl Into<String>) -> Self {
        Self { url: Some(url.into()), ..Self::none() }
    }

    /// No cache. The node still tells those that have one of its writes.
    #[must_use]
    pub fn none() -> Self {
        Self { url: None, ca_file: None, times: CacheTimes::default(), budget: Budget::default() }
    }
}

/// The URL may hold a password.
impl fmt::Debug for CacheConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CacheConfig").field("times", &self.times).finish_non_exhaustive()
    }
}

/// A cache's times. Every node of one store must have the same, save in tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CacheTimes {
    /// How long what was read of the fence counts.
    pub lease: Duration,
    /// What is added to a wait for leases to end, for clocks that do not run at one speed.
    pub lease_margin: Duration,
    /// What is added to the backing store's time, when an expiry is compared with it.
    pub clock_margin: Duration,
    /// How long an answer of Redis is waited for.
    pub reply_timeout: Duration,
    /// How long a mark stands that nobody removes: longer than any transaction can last.
    pub marker_ttl: Duration,
    /// How old a node's last beat may be when it writes without asking the backing store first.
    pub lapse: Duration,
    /// How long a node's beats must stand still before another removes it: longer than `lapse` and any write together.
    pub removal: Duration,
    /// One hit in this many is compared with the backing store.
    pub compare_one_in: u64,
}

impl Default for CacheTimes {
    fn default() -> Self {
        Self {
            lease: Duration::from_millis(CACHE_LEASE_MS),
            lease_margin: Duration::from_millis(CACHE_LEASE_MARGIN_MS),
            clock_margin: Duration::from_millis(CACHE_CLOCK_MARGIN_MS),
            reply_timeout: Duration::from_millis(CACHE_REPLY_MS_MAX),
            marker_ttl: Duration::from_secs(CACHE_MARK_SECONDS),
            lapse: Duration::from_millis(CACHE_LAPSE_MS),
            removal: Duration::from_millis(CACHE_REMOVAL_MS),
            compare_one_in: CACHE_COMPARE_ONE_IN,
        }
    }
}
