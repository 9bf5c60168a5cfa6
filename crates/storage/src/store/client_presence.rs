//! Lets nodes that share a database, but cannot reach each other, know whether any of them has
//! Redis clients. A node then refuses a command whose reply would have to include those clients.

use async_trait::async_trait;

use crate::StoreError;

#[async_trait]
pub trait ClientPresence: Send + Sync {
    /// Records whether this node has clients. If it has, the record lasts for
    /// [`PRESENCE_SECONDS`](crate::limits::PRESENCE_SECONDS), so the node must repeat this call.
    async fn announce(&self, has_clients: bool) -> Result<(), StoreError>;

    /// Returns whether another node has announced clients.
    async fn has_other_nodes(&self) -> Result<bool, StoreError>;
}
