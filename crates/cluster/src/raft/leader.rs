//! `Leader`: who leads the cluster.

/// The leader, as far as a node knows. `Local` carries this node's term.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Leader {
    None,
    Local(u64),
    Remote { id: u64, url: String, term: u64 },
}
