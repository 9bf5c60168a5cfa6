//! The status of a cluster and the changes of its members, as the tiers above see them. It knows nothing of Raft's library or of links.

use std::{collections::BTreeSet, fmt, time::Duration};

use crate::StoreState;

/// A node that was silent for longer is taken for gone.
const CONTACT_MAX: Duration = Duration::from_secs(3);

/// A change of a cluster's nodes, or of its leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipChange {
    /// The empty node at a URL is taken in, in place of another where that is named. Of a member the URL is its new address.
    Add { url: String, replaces: Option<u64> },
    /// A node goes.
    Remove { id: u64 },
    /// A node gets the lead.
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

/// A cluster, as one of its nodes knows it.
#[derive(Debug, Clone)]
pub struct ClusterStatus {
    /// The term of its leader; it grows with each election.
    pub term: u64,
    /// Its nodes; the reporting one comes first.
    pub nodes: Vec<MemberStatus>,
    /// The ids of the voters. During a change there are two sets, and a majority of each is needed.
    pub voter_sets: Vec<BTreeSet<u64>>,
}

impl ClusterStatus {
    /// The node that orders the writes, if it and a majority answer.
    #[must_use]
    pub fn leader(&self) -> Option<&MemberStatus> {
        self.nodes.iter().find(|node| {
            node.role == MemberRole::Leader && node.is_participating() && self.has_majority()
        })
    }

    #[must_use]
    pub fn has_majority(&self) -> bool {
        self.majority_margin(MemberStatus::is_participating).is_some()
    }

    /// How many nodes must agree.
    #[must_use]
    pub fn quorum(&self) -> usize {
        self.voter_sets.iter().map(BTreeSet::len).max().unwrap_or(0) / 2 + 1
    }

    /// How many more nodes may fail before writes stop.
    #[must_use]
    pub fn failure_tolerance(&self) -> usize {
        self.majority_margin(|node| node.state == Some(StoreState::Ready)).unwrap_or(0)
    }

    /// What is wrong with the cluster as a whole.
    #[must_use]
    pub fn problem(&self) -> Option<&'static str> {
        match self.voter_sets.len() {
            0 => Some("this node is not in a cluster yet"),
            _ if !self.has_majority() => Some("no leader: a majority of the nodes does not answer"),
            _ if self.leader().is_none() => Some("no leader: the nodes elect one"),
            1 => None,
            _ => Some(
                "a change of members is under way, and needs a majority of the old and of the new ones",
            ),
        }
    }

    /// By how many the voters of a kind exceed a majority, in the set with the fewest; `None` where they are none.
    fn majority_margin(&self, predicate: impl Fn(&MemberStatus) -> bool) -> Option<usize> {
        let margins = self.voter_sets.iter().map(|voters| {
            self.nodes
                .iter()
                .filter(|node| voters.contains(&node.id) && predicate(node))
                .count()
                .checked_sub(voters.len() / 2 + 1)
        });
        margins.min().flatten()
    }
}

/// A node of a cluster.
#[derive(Debug, Clone)]
pub struct MemberStatus {
    pub id: u64,
    /// Where the others reach it.
    pub url: String,
    pub role: MemberRole,
    /// Entries of the log that it is behind, as far as that is known.
    pub lag: Option<u64>,
    /// When it last answered; `None` of a node that never did since this one was started.
    pub last_contact: Option<Duration>,
    /// Its own word; `None` where it does not answer.
    pub state: Option<StoreState>,
    /// What is wrong with it, and what to do.
    pub problem: Option<String>,
    /// It answers, and takes no part in elections and writes.
    pub is_excluded: bool,
}

impl MemberStatus {
    /// A node that has not answered yet.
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
        }
    }

    #[must_use]
    pub fn is_reachable(&self) -> bool {
        self.last_contact.is_some_and(|last| last < CONTACT_MAX)
    }

    fn is_participating(&self) -> bool {
        self.is_reachable() && !self.is_excluded
    }
}

/// What a node of a cluster does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberRole {
    /// It orders the writes.
    Leader,
    /// It has a voice.
    Follower,
    /// It is given the data, and has no voice yet.
    Learner,
}

impl MemberRole {
    /// The role's name in answers.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Learner => "learner",
        }
    }
}
