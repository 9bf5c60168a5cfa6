//! `Leader`: who leads the cluster.

use std::fmt;

use kvstore_storage::{Reason, StoreError};

/// The leader, as far as a node knows.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) enum Leader {
    #[default]
    None,
    /// This node, in this term.
    Here(u64),
    There {
        id: u64,
        url: String,
        term: u64,
    },
}

impl Leader {
    /// The refusal of a request that has waited in vain for this leader.
    pub(crate) fn refusal(&self) -> StoreError {
        match self {
            Self::None => Reason::NoLeader.into(),
            Self::Here(_) => Reason::NoMajority.into(),
            Self::There { url, .. } => StoreError::from(Reason::LeaderUnreachable).at_node(url),
        }
    }
}

impl fmt::Display for Leader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => f.write_str("none"),
            Self::Here(term) => write!(f, "this node, in term {term}"),
            Self::There { id, url, term } => write!(f, "{url} ({id:016x}), in term {term}"),
        }
    }
}
