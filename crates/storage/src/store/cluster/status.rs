//! Cluster status and membership changes, as seen by the upper layers. These types are independent
//! of the Raft library and of peer connections.

use std::{collections::BTreeSet, fmt, time::Duration};

use crate::StoreState;

/// A node that has not replied for this long is considered unreachable.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(3);

/// A change to a cluster's membership or leadership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipChange {
    /// Adds the empty node at `url`, optionally replacing another node. If the node is already a
    /// member, its address is updated to `url`.
    Add { url: String, replaces: Option<u64> },
    /// Removes a node.
    Remove { id: u64 },
    /// Transfers leadership to a node.
    TransferLeadership { id: u64 },
}

impl fmt::Display for MembershipChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Add { url, replaces: None } => write!(f, "add {url}"),
            Self::Add { url, replaces: Some(id) } => write!(f, "replace {id:016x} {url}"),
            Self::Remove { id } => write!(f, "remove {id:016x}"),
            Self::TransferLeadership { id } => write!(f, "lead {id:016x}"),
        }
    }
}

/// The status of a cluster, as seen by one of its nodes.
#[derive(Debug, Clone)]
pub struct ClusterStatus {
    /// The current Raft term, which increases with each election.
    pub term: u64,
    /// The cluster nodes, starting with the reporting node.
    pub nodes: Vec<MemberStatus>,
    /// The IDs of the voters. During a membership change there are two sets, and a quorum requires
    /// a majority of each.
    pub voter_sets: Vec<BTreeSet<u64>>,
}

impl ClusterStatus {
    /// Returns the leader, if both the leader and a majority of the voters are reachable.
    #[must_use]
    pub fn leader(&self) -> Option<&MemberStatus> {
        if !self.has_majority() {
            return None;
        }
        self.nodes.iter().find(|node| node.role == MemberRole::Leader && node.is_participating())
    }

    #[must_use]
    pub fn has_majority(&self) -> bool {
        self.majority_margin(MemberStatus::is_participating).is_some()
    }

    /// Returns the number of nodes that form a quorum.
    #[must_use]
    pub fn quorum(&self) -> usize {
        let largest_set = self.voter_sets.iter().map(BTreeSet::len).max().unwrap_or(0);
        majority_of(largest_set)
    }

    /// Returns how many more nodes can fail before the cluster stops accepting writes.
    #[must_use]
    pub fn failure_tolerance(&self) -> usize {
        self.majority_margin(|node| node.state == Some(StoreState::Ready)).unwrap_or(0)
    }

    /// Describes the problem that affects the whole cluster, if there is one.
    #[must_use]
    pub fn problem(&self) -> Option<&'static str> {
        if self.voter_sets.is_empty() {
            return Some("this node is not in a cluster yet");
        }
        if !self.has_majority() {
            return Some("no leader: a majority of the nodes is not responding");
        }
        if self.leader().is_none() {
            return Some("no leader: an election is in progress");
        }

        let is_changing_membership = self.voter_sets.len() > 1;
        is_changing_membership.then_some(
            "a membership change is in progress and requires a majority of both the old and \
             the new members",
        )
    }

    /// Returns the margin by which the voters that match `predicate` exceed a majority, using the
    /// voter set with the smallest margin. Returns `None` if they are not a majority of every set.
    fn majority_margin(&self, predicate: impl Fn(&MemberStatus) -> bool) -> Option<usize> {
        let mut smallest_margin: Option<usize> = None;
        for voters in &self.voter_sets {
            let matching =
                self.nodes.iter().filter(|node| voters.contains(&node.id) && predicate(node));
            let margin = matching.count().checked_sub(majority_of(voters.len()))?;
            smallest_margin = Some(smallest_margin.map_or(margin, |smallest| smallest.min(margin)));
        }
        smallest_margin
    }
}

const fn majority_of(voters: usize) -> usize {
    voters / 2 + 1
}

/// The status of a cluster node.
#[derive(Debug, Clone)]
pub struct MemberStatus {
    pub id: u64,
    /// The address at which other nodes reach this node.
    pub url: String,
    pub role: MemberRole,
    /// The number of log entries by which the node is behind, if known.
    pub lag: Option<u64>,
    /// The time since the node last replied, or `None` if it has not replied since the reporting
    /// node started.
    pub last_contact: Option<Duration>,
    /// The state that the node reports for itself, or `None` if it is not responding.
    pub state: Option<StoreState>,
    /// A description of the node's problem and how to fix it.
    pub problem: Option<String>,
    /// Whether the node responds but is excluded from elections and writes.
    pub is_excluded: bool,
    /// The node's [cache settings](crate::CacheSettings) as text, if it responds and has a cache.
    pub cache_settings: Option<String>,
}

impl MemberStatus {
    /// Creates the status of a node that has not replied yet.
    #[must_use]
    pub const fn not_contacted(id: u64, url: String, role: MemberRole) -> Self {
        Self {
            id,
            url,
            role,
            lag: None,
            last_contact: None,
            state: None,
            problem: None,
            is_excluded: false,
            cache_settings: None,
        }
    }

    #[must_use]
    pub fn is_reachable(&self) -> bool {
        self.last_contact.is_some_and(|last| last < UNREACHABLE_AFTER)
    }

    fn is_participating(&self) -> bool {
        self.is_reachable() && !self.is_excluded
    }
}

/// The Raft role of a cluster node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberRole {
    /// The node orders all writes.
    Leader,
    /// The node is a voter that replicates the leader's log.
    Follower,
    /// The node receives data but is not a voter yet.
    Learner,
}

impl MemberRole {
    /// Returns the name of the role in API responses.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Learner => "learner",
        }
    }
}
