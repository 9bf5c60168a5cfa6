//! Asks a server which keys it may evict. An import cannot expect those to stay.

use kvstore_client::{Client, ClientError};
use kvstore_storage::CacheSettings;
use percent_encoding::percent_decode_str;

/// Returns `None` if the server has no cache, or refuses to say.
pub(crate) async fn read_cache(client: &Client) -> Result<Option<CacheSettings>, ClientError> {
    let reply = match client.redis(&["INFO", "memory"]).await {
        Err(error @ ClientError::Refused { .. }) if !error.is_retryable() => return Ok(None),
        reply => reply?,
    };

    let mut lines = reply.as_str().unwrap_or_default().lines();
    let list = lines.find_map(|line| line.strip_prefix("cache_prefixes:")).unwrap_or_default();
    let decode = |prefix| percent_decode_str(prefix).decode_utf8_lossy().into_owned();
    let prefixes = list.split_terminator(',').map(decode).collect();
    Ok(CacheSettings::new(prefixes, None))
}
