//! Models operator commands and disk failures. A leader changes the membership with the agreement
//! of a majority in both the old and the new configuration.

use super::{
    MembershipFlaw, MembershipInitialState,
    protocol::{MembershipModel, append, bit, nodes_at},
    state::{
        ADDRESSES, AddressSet, CHANGES, IdOrder, IdSet, MembershipModelState, ModelNodeState,
        ModelVote, PendingChange, ids,
    },
};

/// A membership change that the operator requests from a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OperatorRequest {
    Add(u8),
    Remove(u8),
    /// The ID of a lost node and the address of its replacement.
    Replace(u8, u8),
}

impl OperatorRequest {
    /// Returns all requests that the operator can make, given the known nodes and the empty ones.
    pub(super) fn all(state: &MembershipModelState) -> impl Iterator<Item = Self> {
        let is_lost = |id: u8| !state.disks.iter().flatten().any(|disk| disk.id == id);
        let is_empty =
            |address: &u8| state.disks[usize::from(*address)].is_some_and(|disk| !disk.is_member());
        let known = state
            .disks
            .iter()
            .flatten()
            .filter(|disk| disk.is_leader)
            .fold(state.reported_voters, |known, leader| known | leader.log.voters);
        let empty: Vec<_> = (0..ADDRESSES as u8).filter(is_empty).collect();
        let mut all: Vec<_> =
            ids(known).map(Self::Remove).chain(empty.iter().copied().map(Self::Add)).collect();
        for lost in ids(known).filter(|id| is_lost(*id)) {
            all.extend(empty.iter().map(|address| Self::Replace(lost, *address)));
        }
        all.into_iter()
    }
}

impl MembershipModel {
    pub(super) fn grow(&self, state: &mut MembershipModelState, node_address: u8) -> Option<()> {
        let node = state.disks[usize::from(node_address)]
            .filter(|node| node.is_leader && node.log.voters == 1 << node.id)?;
        let all = self.all_discovered(&node, node_address).filter(|all| *all != node.log.voters)?;
        state.disks[usize::from(node_address)].as_mut()?.discovered = [None; ADDRESSES];
        begin_change(state, node_address, all & !(1 << node.id), 0)
    }

    pub(super) fn request_change(
        &self,
        state: &mut MembershipModelState,
        node_address: u8,
        request: OperatorRequest,
    ) -> Option<()> {
        let new_node = |address: u8| state.disks[usize::from(address)].map(|disk| 1 << disk.id);
        let (adds, removes): (IdSet, IdSet) = match request {
            OperatorRequest::Add(address) => (new_node(address)?, 0),
            OperatorRequest::Remove(id) => (0, 1 << id),
            OperatorRequest::Replace(lost, address) => (new_node(address)?, 1 << lost),
        };
        state.remaining.changes = state.remaining.changes.checked_sub(1)?;
        begin_change(state, node_address, adds, removes)
    }

    /// Commits a membership change and reports the result to the operator.
    pub(super) fn commit_change(
        &self,
        state: &mut MembershipModelState,
        change: usize,
        supporters: AddressSet,
    ) -> Option<()> {
        let PendingChange { leader: node_address, mut adds, mut removes, initial_voters } =
            state.changes[change]?;
        let leader = state.disks[usize::from(node_address)].filter(|node| node.is_leader)?;
        if self.flaw == MembershipFlaw::AppliesTwoChangesAtOnce {
            for other in state.changes.iter().flatten() {
                (adds, removes) = (adds | other.adds, removes | other.removes);
            }
        }
        let current = leader.log.voters;
        let known =
            if self.flaw == MembershipFlaw::UsesStaleMembership { initial_voters } else { current };
        let next = (known | adds) & !removes;
        // Abandon the change if it would remove the last node, restore a node that was removed
        // concurrently, or have no effect.
        if next == 0 || next & !(current | adds) != 0 || next == current {
            state.changes[change] = None;
            return (supporters == 0).then_some(());
        }
        let sets = if self.flaw == MembershipFlaw::AppliesTwoChangesAtOnce {
            &[next][..]
        } else {
            &[current, next]
        };
        if !self.is_minimal_majority(state, sets, node_address, supporters) {
            return None;
        }
        let mut log = leader.log;
        (log.voters, log.is_initial_membership, log.length) = (next, false, log.length + 1);
        append(state, &leader, log, supporters | bit(node_address))?;
        if self.flaw == MembershipFlaw::VotesBeforeCatchingUp {
            nodes_at(state, supporters)
                .filter(|node| adds & (1 << node.id) != 0)
                .for_each(|node| node.log.writes = 0);
        }
        state.disks[usize::from(node_address)].as_mut()?.is_leader = next & (1 << leader.id) != 0;
        state.changes[change] = None;
        state.reported_voters =
            (if state.reported_voters == 0 { current } else { state.reported_voters } | adds)
                & !removes;
        state.has_unreported_change |=
            state.reported_voters != next && self.flaw != MembershipFlaw::AppliesTwoChangesAtOnce;
        Some(())
    }

    /// Turns one node into a new single-node cluster. This is allowed only if a majority is
    /// permanently lost and no other node has data from the old cluster.
    pub(super) fn recover(&self, state: &mut MembershipModelState, node_address: u8) -> Option<()> {
        let mut node = state.disks[usize::from(node_address)].filter(|node| node.log.length > 0)?;
        // A cluster that never accepted a write has nothing to recover.
        let has_all_writes = state.acknowledged != 0 && state.acknowledged & !node.log.writes == 0;
        let survives = |id: &u8| state.disks.iter().flatten().any(|disk| disk.id == *id);
        let is_majority_lost = ids(node.log.voters).filter(survives).count() * 2
            <= node.log.voters.count_ones() as usize;
        let is_last_member =
            state.disks.iter().flatten().filter(|disk| disk.is_member()).count() == 1;
        if !has_all_writes
            || !(is_majority_lost && is_last_member
                || self.flaw == MembershipFlaw::RecoversWhileOthersExist)
        {
            return None;
        }
        node.id = state.new_id(IdOrder::Higher)?;
        state.addresses[usize::from(node.id)] = Some(node_address);
        node.vote = ModelVote { term: node.log.term, candidate: node.id };
        (node.log.voters, node.log.is_initial_membership, node.log.length) =
            (1 << node.id, false, node.log.length + 1);
        (node.is_leader, node.discovered) = (true, [None; ADDRESSES]);
        state.disks[usize::from(node_address)] = Some(node);
        (state.reported_voters, state.changes) = (node.log.voters, [None; CHANGES]);
        Some(())
    }

    /// Loses a disk, unless it is the last one that has all acknowledged writes.
    pub(super) fn lose_disk(
        &self,
        state: &mut MembershipModelState,
        node_address: u8,
    ) -> Option<()> {
        let lost = state.disks[usize::from(node_address)].take()?;
        state.remaining.losses = state.remaining.losses.checked_sub(1)?;
        if self.flaw == MembershipFlaw::ReusesNodeId {
            state.start(node_address, lost.id);
        }
        has_complete_replica(state).then_some(())
    }

    /// Loses a node's log. The node then fails to start, so to the other nodes this looks like a
    /// lost disk.
    pub(super) fn lose_log(
        &self,
        state: &mut MembershipModelState,
        node_address: u8,
    ) -> Option<()> {
        let lost = state.disks[usize::from(node_address)].take()?;
        state.remaining.losses = state.remaining.losses.checked_sub(1)?;
        match self.flaw {
            MembershipFlaw::StartsWithoutLog => state.start(node_address, lost.id),
            MembershipFlaw::InitializesTwice
                if node_address == 0 && self.initial_state == MembershipInitialState::WithData =>
            {
                state.disks[0] = Some(ModelNodeState::empty(lost.id).initialized());
            }
            _ => {}
        }
        has_complete_replica(state).then_some(())
    }

    pub(super) fn start(
        &self,
        state: &mut MembershipModelState,
        node_address: u8,
        order: IdOrder,
    ) -> Option<()> {
        if state.disks[usize::from(node_address)].is_some()
            || (node_address == 3 && self.initial_state != MembershipInitialState::Cluster)
        {
            return None;
        }
        state.start(node_address, state.new_id(order)?);
        Some(())
    }
}

fn has_complete_replica(state: &MembershipModelState) -> bool {
    state.acknowledged == 0
        || state.disks.iter().flatten().any(|disk| state.acknowledged & !disk.log.writes == 0)
}

fn begin_change(
    state: &mut MembershipModelState,
    leader: u8,
    adds: IdSet,
    removes: IdSet,
) -> Option<()> {
    let initial_voters = state.disks[usize::from(leader)].filter(|node| node.is_leader)?.log.voters;
    let change = Some(PendingChange { leader, adds, removes, initial_voters });
    if state.changes.contains(&change) {
        return None;
    }
    let free = state.changes.iter_mut().find(|change| change.is_none())?;
    *free = change;
    Some(())
}
