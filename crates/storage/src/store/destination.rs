//! Defines `Destination`, which says whether requests may share a batch on a store with shards.

/// The shards that a request needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Destination {
    /// The request has no keys, or the store has no shards.
    Any,
    Shard(u64),
    SeveralShards,
}

impl Destination {
    /// Returns the destination of two requests together.
    #[must_use]
    pub fn with(self, other: Self) -> Self {
        match (self, other) {
            (Self::Any, only) | (only, Self::Any) => only,
            _ if self == other => self,
            _ => Self::SeveralShards,
        }
    }
}
