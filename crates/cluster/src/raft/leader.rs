//! `Leader`: who leads the cluster.

/// The leader, as far as a node knows. `Here` carries this node's term.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Leader {
    None,
    Here(u64),
    There { id: u64, url: String, term: u64 },
}
