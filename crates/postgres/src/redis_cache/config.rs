//! Configuration of the Redis cache.

use std::{fmt, path::PathBuf, time::Duration};

use kvstore_storage::Budget;

use crate::{
    limits::CACHE_NODE_REMOVAL_MS,
    redis_cache::limits::{
        CACHE_AUDIT_ONE_IN, CACHE_CLOCK_MARGIN_MS, CACHE_HEARTBEAT_AGE_MS_MAX,
        CACHE_LEASE_MARGIN_MS, CACHE_LEASE_MS, CACHE_MARK_SECONDS, CACHE_REPLY_MS_MAX,
    },
};

#[derive(Clone)]
pub struct CacheConfig {
    /// The Redis URL, or `None` for a node without a cache. The supported forms are
    /// `redis://[user:password@]host:port[/database]`, the same with `rediss://` for TLS, and
    /// `unix:///path`.
    pub url: Option<String>,
    /// A file with the trusted CA certificates for `rediss://`, or `None` to use the system's.
    pub ca_file: Option<PathBuf>,
    pub times: CacheTimes,
    /// The memory budget for in-flight requests, from which reads reserve memory.
    pub budget: Budget,
}

impl CacheConfig {
    #[must_use]
    pub fn new(url: impl Into<String>) -> Self {
        Self { url: Some(url.into()), ..Self::none() }
    }

    /// Returns the configuration for a node without a cache. Such a node still coordinates its
    /// writes with the nodes that have one.
    #[must_use]
    pub fn none() -> Self {
        Self { url: None, ca_file: None, times: CacheTimes::default(), budget: Budget::default() }
    }
}

/// Omits the URL, which may contain a password.
impl fmt::Debug for CacheConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CacheConfig").field("times", &self.times).finish_non_exhaustive()
    }
}

/// The timing parameters of the cache. All nodes of a store must use the same values, except in
/// tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CacheTimes {
    /// How long a reading of the fence remains valid. The fence is the record in the backing store
    /// that tells all nodes whether they may use the cache.
    pub lease: Duration,
    /// The extra time to wait for leases to expire, which allows for clock drift.
    pub lease_margin: Duration,
    /// The margin added to the backing store's time when it is compared with an expiry time.
    pub clock_margin: Duration,
    /// How long to wait for a reply from Redis.
    pub reply_timeout: Duration,
    /// The TTL of an invalidation marker. It must be longer than any transaction can last.
    pub marker_ttl: Duration,
    /// If a node's last heartbeat is older than this, it must check with the backing store before
    /// it writes.
    pub heartbeat_age_max: Duration,
    /// How long a node's heartbeats must have stopped before another node removes it. This must
    /// exceed `heartbeat_age_max` plus the duration of any write.
    pub node_removal: Duration,
    /// One in this many cache hits is verified against the backing store.
    pub audit_one_in: u64,
}

impl Default for CacheTimes {
    fn default() -> Self {
        Self {
            lease: Duration::from_millis(CACHE_LEASE_MS),
            lease_margin: Duration::from_millis(CACHE_LEASE_MARGIN_MS),
            clock_margin: Duration::from_millis(CACHE_CLOCK_MARGIN_MS),
            reply_timeout: Duration::from_millis(CACHE_REPLY_MS_MAX),
            marker_ttl: Duration::from_secs(CACHE_MARK_SECONDS),
            heartbeat_age_max: Duration::from_millis(CACHE_HEARTBEAT_AGE_MS_MAX),
            node_removal: Duration::from_millis(CACHE_NODE_REMOVAL_MS),
            audit_one_in: CACHE_AUDIT_ONE_IN,
        }
    }
}
