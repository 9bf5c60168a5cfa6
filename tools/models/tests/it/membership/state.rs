//! The state of the model: what lies on the nodes' disks, which is what Raft rests on, and what the operator has under way.
//!
//! A log is told by its end, by the writes in it and by the members that it names last. Places are where nodes run: their URLs.

pub(super) const ADDRESSES: usize = 4;
pub(super) const CHANGES: usize = 2;
const IDS: usize = 8;
/// The id of the node that is at the first place when the model begins; the others follow. A node that comes later may get a lower or a higher one.
pub(super) const FIRST_ID: u8 = 2;

/// A bit for each node id.
pub(super) type IdSet = u8;
/// A bit for each place.
pub(super) type AddressSet = u8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct State {
    /// There is none where a machine, its disk or its log was lost, or where no node was started yet.
    pub(super) disks: [Option<NodeState>; ADDRESSES],
    /// Where each node is reached, by its id.
    pub(super) addresses: [Option<u8>; IDS],
    pub(super) changes: [Option<PendingChange>; CHANGES],
    /// The members that the operator was told of.
    pub(super) reported_voters: IdSet,
    /// A bit for each write that was acknowledged.
    pub(super) acknowledged: u8,
    pub(super) remaining: Bounds,
    /// A majority agreed on a leader, or on a write, without a write that was acknowledged before.
    pub(super) has_lost_write: bool,
    /// The members are others than the operator was told.
    pub(super) has_unreported_change: bool,
}

/// How much may still happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Bounds {
    pub(super) elections: u8,
    pub(super) writes: u8,
    pub(super) losses: u8,
    pub(super) changes: u8,
}

/// A data directory, and what the process knows that uses it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct NodeState {
    pub(super) id: u8,
    pub(super) vote: Vote,
    pub(super) log: Log,
    /// It believes that it leads, in the term of its vote.
    pub(super) is_leader: bool,
    /// What the nodes of its list answered.
    pub(super) discovered: [Option<DiscoveredPeer>; ADDRESSES],
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Vote {
    pub(super) term: u8,
    pub(super) candidate: u8,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Log {
    pub(super) term: u8,
    pub(super) length: u8,
    pub(super) writes: u8,
    pub(super) voters: IdSet,
    /// The members are those of the first entry. It has the same number in each new cluster, so a follower that has one keeps its own.
    pub(super) is_initial_membership: bool,
}

/// An empty node with the same list answered: once, or again after all others had.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct DiscoveredPeer {
    pub(super) id: u8,
    pub(super) is_confirmed: bool,
}

/// A change of the members that a leader works on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct PendingChange {
    pub(super) leader: u8,
    pub(super) adds: IdSet,
    pub(super) removes: IdSet,
    /// The members when it was begun.
    pub(super) initial_voters: IdSet,
}

impl NodeState {
    pub(super) fn empty(id: u8) -> Self {
        Self {
            id,
            vote: Vote::default(),
            log: Log::default(),
            is_leader: false,
            discovered: [None; ADDRESSES],
        }
    }

    /// Whether it is, or was, a part of a cluster.
    pub(super) const fn is_member(&self) -> bool {
        self.log.length > 0 || self.vote.term > 0
    }

    /// The same as the only member of a cluster that begins with its data: `kvstore cluster init`.
    pub(super) fn initialized(mut self) -> Self {
        self.vote = Vote { term: 1, candidate: self.id };
        self.log = Log {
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

impl State {
    /// Empty nodes at so many places.
    pub(super) fn empty(nodes: u8, remaining: Bounds) -> Self {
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

    /// The first node has the data of a single one, and was made the first of a cluster.
    pub(super) fn with_data(mut self) -> Self {
        self.disks[0] = self.disks[0].map(NodeState::initialized);
        (self.reported_voters, self.acknowledged) = (1 << FIRST_ID, 1);
        self
    }

    /// The first nodes are a cluster, with a write that the last of them has not got yet.
    pub(super) fn with_cluster(mut self, nodes: u8) -> Self {
        let voters = (0..nodes).fold(0, |ids, address| ids | 1 << (FIRST_ID + address));
        let vote = Vote { term: 1, candidate: FIRST_ID };
        let log = Log { term: 1, length: 2, writes: 0, voters, is_initial_membership: true };
        for disk in self.disks.iter_mut().take(nodes.into()).flatten() {
            (disk.vote, disk.is_leader) = (vote, disk.id == FIRST_ID);
            disk.log = if disk.id == FIRST_ID + nodes - 1 {
                log
            } else {
                Log { length: 3, writes: 1, ..log }
            };
        }
        (self.reported_voters, self.acknowledged) = (voters, 1);
        self
    }

    /// Starts a node with an empty directory, which gives it its id.
    pub(super) fn start(&mut self, address: u8, id: u8) {
        self.disks[usize::from(address)] = Some(NodeState::empty(id));
        self.addresses[usize::from(id)] = Some(address);
    }

    /// An id that no node had yet: lower than all others, or higher.
    pub(super) fn new_id(&self, order: IdOrder) -> Option<u8> {
        let is_free = |id: &u8| self.addresses[usize::from(*id)].is_none();
        match order {
            IdOrder::Lower => (0..FIRST_ID).rev().find(is_free),
            IdOrder::Higher => (FIRST_ID..IDS as u8).find(is_free),
        }
    }
}

/// Which id a new node gets: they are random.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum IdOrder {
    Lower,
    Higher,
}

pub(super) fn ids(set: IdSet) -> impl Iterator<Item = u8> {
    (0..IDS as u8).filter(move |id| set & (1 << id) != 0)
}
