//! The settings of the Redis cache in front of PostgreSQL.

use std::path::PathBuf;

use clap::Args;
use kvstore_postgres::CacheConfig;
use serde::{Deserialize, Serialize};

use super::{StorageBackend, flags::CACHE};

/// Which Redis server caches the entries, if any.
#[derive(Clone, Args, Serialize, Deserialize)]
#[group(skip)]
pub(crate) struct CacheSettings {
    /// Redis server to use as a cache in front of PostgreSQL
    ///
    /// The syntax is `redis://[user:password@]host:port[/database]`, or `rediss://` for TLS.
    /// Embedded storage ignores this setting. To serve the Redis protocol, use `--redis-listen`.
    #[arg(long, env = "REDIS_URL", hide_env_values = true, value_name = "URL", help_heading = CACHE)]
    redis_url: Option<String>,

    /// PEM file with the CA certificates for `rediss://` [default: the system's CA certificates]
    #[arg(long, env = "KVSTORE_REDIS_CA_FILE", value_name = "FILE", help_heading = CACHE)]
    redis_ca_file: Option<PathBuf>,
}

impl CacheSettings {
    /// Returns the Redis cache configuration, if there is one. An empty URL disables the cache,
    /// because that is a common way to unset a variable.
    pub(crate) fn config(&self) -> Option<CacheConfig> {
        let url = self.redis_url.as_ref().filter(|url| !url.is_empty())?;
        Some(CacheConfig { ca_file: self.redis_ca_file.clone(), ..CacheConfig::new(url) })
    }

    /// Returns a message if one of these settings has no effect.
    pub(super) fn unused_warning(&self, storage: StorageBackend) -> Option<&'static str> {
        let url = self.redis_url.as_deref().unwrap_or_default();
        let is_embedded = match storage {
            StorageBackend::Embedded => true,
            StorageBackend::Postgres => false,
        };

        if is_embedded && !url.is_empty() {
            return Some(
                "ignoring REDIS_URL, which names a Redis server to use as a cache in front of \
                 PostgreSQL; to serve the Redis protocol, use --redis-listen, and to copy data \
                 from Redis, use `kvstore import --from-redis`",
            );
        }
        if self.redis_ca_file.is_some() && !url.starts_with("rediss://") {
            return Some(
                "ignoring redis_ca_file because REDIS_URL does not start with rediss://; to \
                 enable TLS on this server's own Redis port, use --tls-cert",
            );
        }
        None
    }
}
