//! The state of the model: the contents of the nodes' disks, on which Raft depends, and the
//! operator's pending changes.
//!
//! A log is represented by its last term and length, the writes that it contains, and its latest
//! voter set. An address stands for the URL at which a node runs.

pub(super) const ADDRESSES: usize = 4;
pub(super) const CHANGES: usize = 2;
const IDS: usize = 8;
/// The ID of the node that initially runs at the first address. The other initial nodes have
/// consecutive IDs, and a later node may get a lower or a higher one.
pub(super) const FIRST_ID: u8 = 2;

/// A bit set of node IDs.
pub(super) type IdSet = u8;
/// A bit set of addresses.
pub(super) type AddressSet = u8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct MembershipModelState {
    /// The disk at each address. It is `None` if the machine, its disk or its log was lost, or if
    /// no node has started there yet.
    pub(super) disks: [Option<ModelNodeState>; ADDRESSES],
    /// The address of each node, indexed by ID.
    pub(super) addresses: [Option<u8>; IDS],
    pub(super) changes: [Option<PendingChange>; CHANGES],
    /// The membership that was reported to the operator.
    pub(super) reported_voters: IdSet,
    /// One bit for each acknowledged write.
    pub(super) acknowledged: u8,
    pub(super) remaining: EventBudget,
    /// Whether a majority elected a leader, or accepted a write, while missing an earlier
    /// acknowledged write.
    pub(super) has_lost_write: bool,
    /// Whether the membership differs from what was reported to the operator.
    pub(super) has_unreported_change: bool,
}

/// How many more events of each kind may occur.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct EventBudget {
    pub(super) elections: u8,
    pub(super) writes: u8,
    pub(super) losses: u8,
    pub(super) changes: u8,
}

/// A data directory, together with the in-memory state of the process that uses it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct ModelNodeState {
    pub(super) id: u8,
    pub(super) vote: ModelVote,
    pub(super) log: ModelLog,
    /// Whether the node believes that it is the leader in the term of its vote.
    pub(super) is_leader: bool,
    /// The discovery replies from the nodes in this node's list.
    pub(super) discovered: [Option<DiscoveredPeer>; ADDRESSES],
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct ModelVote {
    pub(super) term: u8,
    pub(super) candidate: u8,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct ModelLog {
    pub(super) term: u8,
    pub(super) length: u8,
    pub(super) writes: u8,
    pub(super) voters: IdSet,
    /// Whether the voters come from the first log entry. That entry has the same log ID in every
    /// new cluster, so a follower that already has a first entry keeps it instead of taking the
    /// leader's.
    pub(super) is_initial_membership: bool,
}

/// A peer that replied to a discovery request, has no data, and is configured with the same node
/// list. The peer is confirmed once it replies with the same ID in a second round, which starts
/// after all peers have replied once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct DiscoveredPeer {
    pub(super) id: u8,
    pub(super) is_confirmed: bool,
}

/// A membership change that a leader is working on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct PendingChange {
    pub(super) leader: u8,
    pub(super) adds: IdSet,
    pub(super) removes: IdSet,
    /// The voters when the change began.
    pub(super) initial_voters: IdSet,
}

impl ModelNodeState {
    pub(super) fn empty(id: u8) -> Self {
        Self {
            id,
            vote: ModelVote::default(),
            log: ModelLog::default(),
            is_leader: false,
            discovered: [None; ADDRESSES],
        }
    }

    /// Returns whether the node is or was part of a cluster.
    pub(super) const fn is_member(&self) -> bool {
        self.log.length > 0 || self.vote.term > 0
    }

    /// Makes this node the only member of a cluster that starts with its existing data, as
    /// `kvstore cluster init` does.
    pub(super) fn initialized(mut self) -> Self {
        self.vote = ModelVote { term: 1, candidate: self.id };
        self.log = ModelLog {
            term: 1,
            length: 1,
            writes: 1,
            voters: 1 << self.id,
            is_initial_membership: false,
        };
        self.is_leader = true;
        self
    }
}

impl MembershipModelState {
    /// Returns a state with empty nodes at the first `nodes` addresses.
    pub(super) fn empty(nodes: u8, remaining: EventBudget) -> Self {
        let mut state = Self {
            disks: [None; ADDRESSES],
            addresses: [None; IDS],
            changes: [None; CHANGES],
            reported_voters: 0,
            acknowledged: 0,
            remaining,
            has_lost_write: false,
            has_unreported_change: false,
        };
        (0..nodes).for_each(|address| state.start(address, FIRST_ID + address));
        state
    }

    /// Gives the first node the data of a standalone server and initializes it as a single-node
    /// cluster.
    pub(super) fn with_data(mut self) -> Self {
        self.disks[0] = self.disks[0].map(ModelNodeState::initialized);
        (self.reported_voters, self.acknowledged) = (1 << FIRST_ID, 1);
        self
    }

    /// Makes the first `nodes` nodes a cluster, with one write that the last of them has not
    /// received yet.
    pub(super) fn with_cluster(mut self, nodes: u8) -> Self {
        let voters = (0..nodes).fold(0, |ids, address| ids | 1 << (FIRST_ID + address));
        let vote = ModelVote { term: 1, candidate: FIRST_ID };
        let log = ModelLog { term: 1, length: 2, writes: 0, voters, is_initial_membership: true };
        for disk in self.disks.iter_mut().take(nodes.into()).flatten() {
            (disk.vote, disk.is_leader) = (vote, disk.id == FIRST_ID);
            disk.log = if disk.id == FIRST_ID + nodes - 1 {
                log
            } else {
                ModelLog { length: 3, writes: 1, ..log }
            };
        }
        (self.reported_voters, self.acknowledged) = (voters, 1);
        self
    }

    /// Starts a node with an empty data directory and the given ID.
    pub(super) fn start(&mut self, address: u8, id: u8) {
        self.disks[usize::from(address)] = Some(ModelNodeState::empty(id));
        self.addresses[usize::from(id)] = Some(address);
    }

    /// Returns an unused ID that is lower or higher than all existing ones.
    pub(super) fn new_id(&self, order: IdOrder) -> Option<u8> {
        let is_free = |id: &u8| self.addresses[usize::from(*id)].is_none();
        match order {
            IdOrder::Lower => (0..FIRST_ID).rev().find(is_free),
            IdOrder::Higher => (FIRST_ID..IDS as u8).find(is_free),
        }
    }
}

/// Whether a new node's ID is lower or higher than the existing ones. Both cases are explored
/// because real IDs are random.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum IdOrder {
    Lower,
    Higher,
}

pub(super) fn ids(set: IdSet) -> impl Iterator<Item = u8> {
    (0..IDS as u8).filter(move |id| set & (1 << id) != 0)
}
