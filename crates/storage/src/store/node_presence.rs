//! Lets nodes that share a database, but cannot reach each other, know which of them exist.

use std::time::Duration;

use async_trait::async_trait;

use crate::StoreError;

/// The reason for which other nodes need to know about a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeRole {
    /// It has Redis clients, which some commands of the other nodes must cover.
    RedisClients,
    /// It can write to the cache, whose free space the nodes share.
    Cache,
}

/// A node that has announced a role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PresentNode {
    /// `None` for a node of version 0.3.0, which ignores requests.
    pub id: Option<u64>,
    /// The time since its last announcement, or since the database has started.
    pub silence: Duration,
    /// Whether the connection of that announcement has ended. Behind a pooler, it outlives the node.
    pub is_disconnected: bool,
}

#[async_trait]
pub trait NodePresence: Send + Sync {
    /// Returns this node's ID, which changes with every restart.
    fn own_id(&self) -> u64;

    /// Records whether this node has a role. If it has, the record lasts for
    /// [`PRESENCE_SECONDS`](crate::limits::PRESENCE_SECONDS), so the node must repeat this call.
    async fn announce(&self, role: NodeRole, has_role: bool) -> Result<(), StoreError>;

    /// Returns the other nodes that have announced a role.
    async fn other_nodes(&self, role: NodeRole) -> Result<Vec<PresentNode>, StoreError>;
}
