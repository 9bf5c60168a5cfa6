//! Defines `KnownLeader`, a node's view of the current cluster leader.

/// The leader, as far as this node knows. `Local` means that this node is the leader, and contains
/// its term.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum KnownLeader {
    None,
    Local(u64),
    Remote { id: u64, url: String, term: u64 },
}
