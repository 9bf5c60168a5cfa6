//! The steps by which nodes discover each other, elect a leader and write. Agreement by a majority
//! is a single step, but the data on any disk can be lost.

use stateright::{Model, Property};

use super::{
    MembershipFlaw, MembershipInitialState,
    operator::OperatorRequest,
    state::{
        ADDRESSES, AddressSet, CHANGES, DiscoveredPeer, EventBudget, IdOrder, IdSet,
        MembershipModelState, ModelLog, ModelNodeState, ModelVote, ids,
    },
};

/// The model, with its bounds and an optional deliberate flaw.
#[derive(Debug, Clone)]
pub(super) struct MembershipModel {
    pub(super) flaw: MembershipFlaw,
    pub(super) initial_state: MembershipInitialState,
    pub(super) bounds: EventBudget,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MembershipAction {
    /// A node requests the identity of the node at an address.
    Discover(u8, u8),
    /// A node bootstraps the cluster.
    Bootstrap(u8),
    /// A leader that is the only member adds the other nodes from its list.
    Grow(u8),
    /// A node is elected with its own vote and the votes of the nodes at the given addresses.
    Elect(u8, AddressSet),
    /// A leader gets a write acknowledged by the nodes at the given addresses.
    Write(u8, AddressSet),
    /// A leader replicates its entire log to one other node.
    Replicate(u8, u8),
    /// The operator asks a leader to change the membership.
    Change(u8, OperatorRequest),
    /// The leader and the nodes at the given addresses commit a membership change.
    CommitChange(usize, AddressSet),
    /// `kvstore cluster recover` turns one node into a new single-node cluster.
    Recover(u8),
    /// A machine or its disk is lost.
    LoseDisk(u8),
    /// Only the log is lost.
    LoseLog(u8),
    /// A node starts with an empty data directory.
    Start(u8, IdOrder),
}

impl Model for MembershipModel {
    type State = MembershipModelState;
    type Action = MembershipAction;

    fn init_states(&self) -> Vec<MembershipModelState> {
        vec![match self.initial_state {
            MembershipInitialState::Empty | MembershipInitialState::MismatchedLists => {
                MembershipModelState::empty(3, self.bounds)
            }
            MembershipInitialState::WithData => {
                MembershipModelState::empty(3, self.bounds).with_data()
            }
            MembershipInitialState::Cluster => {
                MembershipModelState::empty(ADDRESSES as u8, self.bounds).with_cluster(3)
            }
        }]
    }

    fn actions(&self, state: &MembershipModelState, actions: &mut Vec<MembershipAction>) {
        let addresses = || 0..ADDRESSES as u8;
        for node_address in addresses() {
            actions.extend(
                addresses().map(|address| MembershipAction::Discover(node_address, address)),
            );
            actions.extend([
                MembershipAction::Bootstrap(node_address),
                MembershipAction::Grow(node_address),
                MembershipAction::Recover(node_address),
            ]);
            actions.extend(
                addresses().map(|address| MembershipAction::Replicate(node_address, address)),
            );
            for supporters in 0..1 << ADDRESSES {
                actions.extend([
                    MembershipAction::Elect(node_address, supporters),
                    MembershipAction::Write(node_address, supporters),
                ]);
            }
            actions.extend([
                MembershipAction::Start(node_address, IdOrder::Lower),
                MembershipAction::Start(node_address, IdOrder::Higher),
            ]);
            if state.remaining.losses > 0 {
                actions.extend([
                    MembershipAction::LoseDisk(node_address),
                    MembershipAction::LoseLog(node_address),
                ]);
            }
            if state.remaining.changes > 0 {
                actions.extend(
                    OperatorRequest::all(state)
                        .map(|request| MembershipAction::Change(node_address, request)),
                );
            }
        }
        actions.extend((0..CHANGES).flat_map(|change| {
            (0..1 << ADDRESSES)
                .map(move |supporters| MembershipAction::CommitChange(change, supporters))
        }));
    }

    fn next_state(
        &self,
        last: &MembershipModelState,
        action: MembershipAction,
    ) -> Option<MembershipModelState> {
        let mut state = *last;
        match action {
            MembershipAction::Discover(node_address, address) => {
                self.discover(&mut state, node_address, address)
            }
            MembershipAction::Bootstrap(node_address) => self.bootstrap(&mut state, node_address),
            MembershipAction::Grow(node_address) => self.grow(&mut state, node_address),
            MembershipAction::Elect(node_address, supporters) => {
                self.elect(&mut state, node_address, supporters)
            }
            MembershipAction::Write(node_address, supporters) => {
                self.write(&mut state, node_address, supporters)
            }
            MembershipAction::Replicate(node_address, address) => {
                self.replicate(&mut state, node_address, address)
            }
            MembershipAction::Change(node_address, request) => {
                self.request_change(&mut state, node_address, request)
            }
            MembershipAction::CommitChange(change, supporters) => {
                self.commit_change(&mut state, change, supporters)
            }
            MembershipAction::Recover(node_address) => self.recover(&mut state, node_address),
            MembershipAction::LoseDisk(node_address) => self.lose_disk(&mut state, node_address),
            MembershipAction::LoseLog(node_address) => self.lose_log(&mut state, node_address),
            MembershipAction::Start(node_address, order) => {
                self.start(&mut state, node_address, order)
            }
        }?;
        // Ignore actions that do not change the state.
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("no acknowledged write is lost", |_, state: &MembershipModelState| {
                !state.has_lost_write
            }),
            Property::always(
                "the membership matches what was reported to the operator",
                |_, state: &MembershipModelState| !state.has_unreported_change,
            ),
            Property::sometimes(
                "writes continue after all allowed failures and changes",
                |_, state: &MembershipModelState| {
                    let EventBudget { writes, losses, changes, .. } = state.remaining;
                    (writes, losses, changes) == (0, 0, 0) && state.changes == [None; CHANGES]
                },
            ),
        ]
    }
}

pub(super) fn bit(address: u8) -> AddressSet {
    1 << address
}

impl MembershipModel {
    /// Returns the node list with which the node at `address` was configured.
    fn node_list(&self, address: u8) -> AddressSet {
        match (self.initial_state, address) {
            (MembershipInitialState::MismatchedLists, 2) => bit(2),
            // A node that is added later is configured with the extended list.
            (_, 3) => 0b1111,
            _ => 0b0111,
        }
    }

    fn discover(
        &self,
        state: &mut MembershipModelState,
        node_address: u8,
        address: u8,
    ) -> Option<()> {
        let (mut node, other) =
            (state.disks[usize::from(node_address)]?, state.disks[usize::from(address)]?);
        let others = self.node_list(node_address) & !bit(node_address);
        let grows = node.is_leader && node.log.voters == 1 << node.id;
        if others & bit(address) == 0 || (node.is_member() && !grows) {
            return None;
        }
        let is_first_round = (0..ADDRESSES as u8).any(|address| {
            others & bit(address) != 0 && node.discovered[usize::from(address)].is_none()
        });
        let has_other_list = self.node_list(node_address) != self.node_list(address)
            && self.flaw != MembershipFlaw::IgnoresMismatchedLists;
        let discovered = &mut node.discovered[usize::from(address)];
        match discovered {
            _ if other.is_member() || has_other_list => node.discovered = [None; ADDRESSES],
            None => *discovered = Some(DiscoveredPeer { id: other.id, is_confirmed: false }),
            Some(_) if is_first_round => return None,
            Some(discovered) if discovered.id == other.id => discovered.is_confirmed = true,
            Some(_) => node.discovered = [None; ADDRESSES],
        }
        state.disks[usize::from(node_address)] = Some(node);
        Some(())
    }

    /// Returns the IDs of a node and of the peers that it has discovered, if it has discovered its
    /// entire list.
    pub(super) fn all_discovered(&self, node: &ModelNodeState, node_address: u8) -> Option<IdSet> {
        let node_list = self.node_list(node_address);
        let discovered = node.discovered.iter().flatten().filter(|discovered| {
            discovered.is_confirmed
                || self.flaw == MembershipFlaw::SkipsConfirmationRound
                || node.is_leader
                || self.flaw == MembershipFlaw::BootstrapsWithMajority
        });
        let all = discovered.fold(1 << node.id, |all: IdSet, discovered| all | 1 << discovered.id);
        let is_enough = all.count_ones() == node_list.count_ones()
            || (self.flaw == MembershipFlaw::BootstrapsWithMajority
                && all.count_ones() * 2 > node_list.count_ones());
        is_enough.then_some(all)
    }

    fn bootstrap(&self, state: &mut MembershipModelState, node_address: u8) -> Option<()> {
        let node = state.disks[usize::from(node_address)].as_mut()?;
        let voters = self.all_discovered(node, node_address)?;
        if node.is_member() || ids(voters).next() != Some(node.id) {
            return None;
        }
        node.vote = ModelVote { term: 0, candidate: node.id };
        node.log =
            ModelLog { length: 1, voters, is_initial_membership: true, ..ModelLog::default() };
        node.discovered = [None; ADDRESSES];
        Some(())
    }

    fn elect(
        &self,
        state: &mut MembershipModelState,
        node_address: u8,
        supporters: AddressSet,
    ) -> Option<()> {
        let node = state.disks[usize::from(node_address)]?;
        state.remaining.elections = state.remaining.elections.checked_sub(1)?;
        if node.log.voters & (1 << node.id) == 0
            || !self.is_minimal_majority(state, &[node.log.voters], node_address, supporters)
        {
            return None;
        }
        let end = |log: &ModelLog| (log.term, log.length);
        let mut term = node.vote.term;
        for voter in nodes_at(state, supporters) {
            term = term.max(voter.vote.term);
            if end(&voter.log) > end(&node.log) {
                return None;
            }
        }
        let vote = ModelVote { term: term + 1, candidate: node.id };
        for voter in nodes_at(state, supporters | bit(node_address)) {
            (voter.vote, voter.is_leader, voter.discovered) = (vote, false, [None; ADDRESSES]);
        }
        let leader = state.disks[usize::from(node_address)].as_mut()?;
        leader.is_leader = true;
        // A new leader starts its term with a no-op entry.
        (leader.log.term, leader.log.length) = (vote.term, node.log.length + 1);
        state.has_lost_write |= state.acknowledged & !node.log.writes != 0;
        Some(())
    }

    fn write(
        &self,
        state: &mut MembershipModelState,
        node_address: u8,
        supporters: AddressSet,
    ) -> Option<()> {
        let leader = state.disks[usize::from(node_address)].filter(|node| node.is_leader)?;
        state.remaining.writes = state.remaining.writes.checked_sub(1)?;
        let mut log = leader.log;
        if !self.is_minimal_majority(state, &[log.voters], node_address, supporters) {
            return None;
        }
        if state.reported_voters == 0 {
            state.reported_voters = log.voters;
        }
        let write = 1 << self.bounds.writes.saturating_sub(state.remaining.writes);
        state.has_lost_write |= state.acknowledged & !log.writes != 0;
        state.acknowledged |= write;
        log.writes |= write;
        log.length += 1;
        append(state, &leader, log, supporters | bit(node_address))
    }

    fn replicate(
        &self,
        state: &mut MembershipModelState,
        node_address: u8,
        address: u8,
    ) -> Option<()> {
        let leader = state.disks[usize::from(node_address)]
            .filter(|node| node.is_leader && node_address != address)?;
        let follower = state.disks[usize::from(address)]?;
        let is_voter = ids(leader.log.voters).any(|id| self.is_at_address(state, id, address));
        // Skip followers that are already up to date.
        let is_behind =
            (follower.log.term, follower.log.length) != (leader.log.term, leader.log.length);
        (is_voter && is_behind).then_some(())?;
        append(state, &leader, leader.log, bit(address))
    }

    /// Returns whether the node at `address` is the one with this ID.
    fn is_at_address(&self, state: &MembershipModelState, id: u8, address: u8) -> bool {
        let is_match = |disk: &ModelNodeState| {
            disk.id == id || self.flaw == MembershipFlaw::MistakesNewNodeForOld
        };
        state.addresses[usize::from(id)] == Some(address)
            && state.disks[usize::from(address)].as_ref().is_some_and(is_match)
    }

    /// Returns whether the node at `node_address` and its supporters form a minimal majority of
    /// every voter set. Larger majorities need not be explored because other nodes can catch up
    /// later.
    pub(super) fn is_minimal_majority(
        &self,
        state: &MembershipModelState,
        sets: &[IdSet],
        node_address: u8,
        supporters: AddressSet,
    ) -> bool {
        let is_majority = |addresses: AddressSet| {
            sets.iter().all(|voters| {
                let agree = ids(*voters).filter(|id| {
                    (0..ADDRESSES as u8).any(|address| {
                        addresses & bit(address) != 0 && self.is_at_address(state, *id, address)
                    })
                });
                agree.count() * 2 > voters.count_ones() as usize
            })
        };
        let all = supporters | bit(node_address);
        supporters & bit(node_address) == 0
            && is_majority(all)
            && !(0..ADDRESSES as u8)
                .any(|address| supporters & bit(address) != 0 && is_majority(all & !bit(address)))
    }
}

pub(super) fn nodes_at(
    state: &mut MembershipModelState,
    addresses: AddressSet,
) -> impl Iterator<Item = &mut ModelNodeState> {
    state
        .disks
        .iter_mut()
        .enumerate()
        .filter(move |(address, _)| addresses & (1 << address) != 0)
        .filter_map(|(_, disk)| disk.as_mut())
}

/// Copies a leader's log to the nodes at the given addresses, which may include the leader. Fails
/// if any of them knows of a newer leader.
pub(super) fn append(
    state: &mut MembershipModelState,
    leader: &ModelNodeState,
    log: ModelLog,
    addresses: AddressSet,
) -> Option<()> {
    for node in nodes_at(state, addresses) {
        if node.vote.term >= leader.vote.term && node.vote != leader.vote {
            return None;
        }
        let keeps_own_voters = log.is_initial_membership && node.log.is_initial_membership;
        node.log = if keeps_own_voters { ModelLog { voters: node.log.voters, ..log } } else { log };
        (node.vote, node.is_leader, node.discovered) =
            (leader.vote, node.id == leader.id, [None; ADDRESSES]);
    }
    Some(())
}
