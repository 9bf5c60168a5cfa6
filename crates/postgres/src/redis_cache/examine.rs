//! Read-only Redis diagnostics for `kvstore doctor`.

use std::time::{Duration, Instant};

use kvstore_storage::OpenError;
use redis::{AsyncConnectionConfig, Client};

use super::{
    client::client,
    config::CacheConfig,
    server_info::{ConnectionError, field, is_cluster, number_field},
};

/// This is longer than the cache's own timeout, so that the diagnostics can report how slow Redis
/// is.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RedisFacts {
    pub version: String,
    /// The replication role, such as `master`.
    pub role: String,
    pub is_cluster: bool,
    /// The memory limit in bytes, or 0 if there is none.
    pub memory_max: u64,
    pub memory_used: u64,
    /// The eviction policy (`maxmemory-policy`).
    pub policy: String,
    pub round_trip: Duration,
}

/// Connects to Redis and collects the diagnostics.
///
/// # Errors
/// Fails if the URL is invalid, or if the server is unreachable, rejects the connection, or is not
/// Redis.
pub(crate) async fn examine(config: &CacheConfig) -> Result<RedisFacts, OpenError> {
    let client = client(config)
        .map_err(OpenError::Cache)?
        .ok_or_else(|| OpenError::Cache("no URL is configured".into()))?;

    let result = tokio::time::timeout(REPLY_TIMEOUT * 2, collect_facts(&client)).await;
    let facts = result.unwrap_or(Err(ConnectionError::Timeout));
    facts.map_err(|error| OpenError::Cache(error.to_string()))
}

async fn collect_facts(client: &Client) -> Result<RedisFacts, ConnectionError> {
    let config = AsyncConnectionConfig::new()
        .set_connection_timeout(Some(REPLY_TIMEOUT))
        .set_response_timeout(Some(REPLY_TIMEOUT));
    let mut connection = client.get_multiplexed_async_connection_with_config(&config).await?;

    let start = Instant::now();
    let info: String = redis::cmd("INFO").query_async(&mut connection).await?;
    let round_trip = start.elapsed();

    Ok(RedisFacts {
        version: field(&info, "redis_version")?.to_owned(),
        role: field(&info, "role")?.to_owned(),
        is_cluster: is_cluster(&info),
        memory_max: number_field(&info, "maxmemory")?,
        memory_used: number_field(&info, "used_memory")?,
        policy: field(&info, "maxmemory_policy")?.to_owned(),
        round_trip,
    })
}
