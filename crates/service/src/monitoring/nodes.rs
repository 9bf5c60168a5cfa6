//! Stores the last known state of the other nodes that share the same database.
//!
//! A task outside this crate probes the nodes and records the results here. The health check only
//! reads them, so it never waits for another node.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
};

use kvstore_storage::StoreState;

/// The result of the last probe of another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeProbeState {
    /// The node has not been probed yet.
    NotProbed,
    /// The node is unreachable or did not respond in time.
    Unresponsive,
    /// Something other than a kvstore node responded.
    Foreign,
    /// The node reported this store state.
    Reported(StoreState),
}

impl NodeProbeState {
    const ALL: [Self; 11] = [
        Self::NotProbed,
        Self::Unresponsive,
        Self::Foreign,
        Self::Reported(StoreState::Ready),
        Self::Reported(StoreState::DiskFull),
        Self::Reported(StoreState::Stalled),
        Self::Reported(StoreState::Corrupt),
        Self::Reported(StoreState::ReadOnly),
        Self::Reported(StoreState::Unreachable),
        Self::Reported(StoreState::Stopping),
        Self::Reported(StoreState::Failed),
    ];

    /// Returns the state's name for responses and logs.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NotProbed => "not_asked",
            Self::Unresponsive => "silent",
            Self::Foreign => "foreign",
            Self::Reported(state) => state.as_str(),
        }
    }

    /// Returns whether the node can serve requests.
    #[must_use]
    pub const fn can_serve(self) -> bool {
        matches!(self, Self::Reported(state) if state.serves_reads())
    }
}

impl fmt::Display for NodeProbeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[derive(Debug)]
struct OtherNode {
    url: String,
    /// An index into `NodeProbeState::ALL`, which starts with `NotProbed`.
    state: AtomicU8,
}

/// The states of the other nodes. Cloning is cheap, and clones share their state.
#[derive(Debug, Clone, Default)]
pub struct OtherNodes(Arc<[OtherNode]>);

impl OtherNodes {
    /// Creates the list from the nodes' URLs. No node has been probed yet.
    #[must_use]
    pub fn new(urls: impl IntoIterator<Item = String>) -> Self {
        Self(urls.into_iter().map(|url| OtherNode { url, state: AtomicU8::new(0) }).collect())
    }

    /// Records the state of the node at `index` and returns its previous state.
    pub fn record(&self, index: usize, state: NodeProbeState) -> NodeProbeState {
        let Some(other) = self.0.get(index) else { return NodeProbeState::NotProbed };
        let state_index =
            NodeProbeState::ALL.iter().position(|known| *known == state).unwrap_or_default();
        let state_index = u8::try_from(state_index).unwrap_or_default();

        let previous = other.state.swap(state_index, Ordering::Relaxed);
        state_at(previous)
    }

    /// Returns each node's URL and last known state, in the original order.
    pub fn states(&self) -> impl Iterator<Item = (&str, NodeProbeState)> {
        self.0.iter().map(|other| (&*other.url, state_at(other.state.load(Ordering::Relaxed))))
    }
}

fn state_at(state_index: u8) -> NodeProbeState {
    NodeProbeState::ALL.get(usize::from(state_index)).copied().unwrap_or(NodeProbeState::NotProbed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_recorded_state_is_returned() {
        let nodes = OtherNodes::new(["a".to_owned(), "b".to_owned()]);
        let recorder = nodes.clone();
        assert_eq!(
            nodes.states().collect::<Vec<_>>(),
            [("a", NodeProbeState::NotProbed), ("b", NodeProbeState::NotProbed)]
        );
        let mut before = NodeProbeState::NotProbed;
        for state in NodeProbeState::ALL {
            assert_eq!(recorder.record(1, state), before);
            assert_eq!(nodes.states().last(), Some(("b", state)));
            before = state;
        }
        assert_eq!(nodes.states().next(), Some(("a", NodeProbeState::NotProbed)));
        assert_eq!(
            recorder.record(2, NodeProbeState::Unresponsive),
            NodeProbeState::NotProbed,
            "there is no third node"
        );
    }
}
