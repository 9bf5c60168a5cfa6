//! Asks the kvstore server of an import what it accepts and what it still has.

use kvstore_client::{Client, ClientError};
use kvstore_types::Key;
use tokio::runtime::Handle;

use crate::cache_prefixes::read_cache;

const FORBIDDEN: u16 = 403;

/// Its methods block, so they must not be called from async code.
#[derive(Clone)]
pub(crate) struct TargetServer {
    client: Client,
    runtime: Handle,
}

impl TargetServer {
    /// Must be called within a Tokio runtime.
    pub(crate) fn new(client: Client) -> Self {
        Self { client, runtime: Handle::current() }
    }

    pub(super) fn value_bytes_max(&self) -> Result<Option<u64>, ClientError> {
        let health = self.runtime.block_on(self.client.health())?;
        Ok(health.document.get("max_value_bytes").and_then(serde_json::Value::as_u64))
    }

    /// Returns whether one of these copies is gone, although it cannot have been evicted. A token that may
    /// only write cannot tell.
    pub(super) fn has_lost_any(&self, mut keys: Vec<Key>) -> Result<bool, ClientError> {
        if let Some(cache) = self.runtime.block_on(read_cache(&self.client))? {
            keys.retain(|key| !cache.covers(key.as_str()));
        }
        if keys.is_empty() {
            return Ok(false);
        }

        match self.runtime.block_on(self.client.read_many(&keys)) {
            Ok(entries) => Ok(entries.iter().any(Option::is_none)),
            Err(error) if error.status() == Some(FORBIDDEN) => Ok(false),
            Err(error) => Err(error),
        }
    }
}
