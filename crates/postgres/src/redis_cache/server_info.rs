//! Parses the reply to Redis's INFO command, and defines the reasons why a server cannot be used as
//! the cache.

use kvstore_tls as tls;

use super::limits::CACHE_MEMORY_PERCENT_MAX;

#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectionError {
    #[error("{}", describe_error(.0))]
    Redis(#[from] redis::RedisError),
    #[error("it did not reply in time")]
    Timeout,
    #[error("it is a replica, which does not accept writes")]
    Replica,
    #[error("its reply to INFO does not include {0}; check that it is a Redis server")]
    NoInfo(&'static str),
    #[error(
        "it is in cluster mode (cluster_enabled), in which a script cannot use keys from several \
         slots; use a Redis server without cluster mode"
    )]
    Cluster,
    #[error("{}", super::REPLACED)]
    Replaced,
    #[error(
        "its maxmemory-policy is {0}, which may evict invalidation markers; set it to noeviction"
    )]
    EvictionPolicy(String),
}

/// Describes a Redis error. For a rejected certificate, the message names the setting that fixes
/// it.
fn describe_error(error: &redis::RedisError) -> String {
    match tls::tls_error(error) {
        Some(tls_error) => {
            tls::explain_error(tls_error, "Redis", "--redis-ca-file (KVSTORE_REDIS_CA_FILE)")
        }
        None => error.to_string(),
    }
}

/// Fails if the server's configuration is unsuitable for the cache.
pub(super) fn check_configuration(info: &str) -> Result<(), ConnectionError> {
    if field(info, "role")? != "master" {
        return Err(ConnectionError::Replica);
    }
    if is_cluster(info) {
        return Err(ConnectionError::Cluster);
    }

    let has_memory_limit = number_field(info, "maxmemory")? > 0;
    let policy = field(info, "maxmemory_policy")?;
    if has_memory_limit && policy != "noeviction" {
        return Err(ConnectionError::EvictionPolicy(policy.to_owned()));
    }
    Ok(())
}

/// Returns whether the server is too close to its memory limit to cache more values.
pub(super) fn is_memory_full(info: &str) -> Result<bool, ConnectionError> {
    let limit = number_field(info, "maxmemory")?;
    let used = number_field(info, "used_memory")?;

    let has_limit = limit > 0;
    Ok(has_limit && used.saturating_mul(100) > limit.saturating_mul(CACHE_MEMORY_PERCENT_MAX))
}

/// Returns the value of a field in the reply to INFO.
pub(super) fn field<'a>(info: &'a str, name: &'static str) -> Result<&'a str, ConnectionError> {
    let found = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    found.map(str::trim).ok_or(ConnectionError::NoInfo(name))
}

pub(super) fn number_field(info: &str, name: &'static str) -> Result<u64, ConnectionError> {
    field(info, name)?.parse().map_err(|_| ConnectionError::NoInfo(name))
}

/// Returns whether the reply to INFO shows that the server is in cluster mode.
pub(super) fn is_cluster(info: &str) -> bool {
    field(info, "cluster_enabled").is_ok_and(|enabled| enabled == "1")
}
