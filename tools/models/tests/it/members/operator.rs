//! What the operator does, and what happens to disks. Members are changed by a leader, with a majority of those before and of those after.

use super::{
    Beginning, Flaw,
    protocol::{Members, append, bit, others},
    state::{CHANGES, Change, Disk, Ids, Order, PLACES, Places, State, Vote, ids},
};

/// What the operator asks a leader for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Asked {
    Add(u8),
    Remove(u8),
    /// A lost node, and the place of a new one.
    Replace(u8, u8),
}

impl Asked {
    /// What the operator may ask for: of the nodes that are known, and of empty ones.
    pub(super) fn all(state: &State) -> impl Iterator<Item = Self> {
        let is_lost = |id: u8| !state.disks.iter().flatten().any(|disk| disk.id == id);
        let is_empty =
            |place: &u8| state.disks[usize::from(*place)].is_some_and(|disk| !disk.is_member());
        let known = state
            .disks
            .iter()
            .flatten()
            .filter(|disk| disk.leads)
            .fold(state.told, |known, leader| known | leader.log.voters);
        let empty: Vec<_> = (0..PLACES as u8).filter(is_empty).collect();
        let mut all: Vec<_> =
            ids(known).map(Self::Remove).chain(empty.iter().copied().map(Self::Add)).collect();
        for lost in ids(known).filter(|id| is_lost(*id)) {
            all.extend(empty.iter().map(|place| Self::Replace(lost, *place)));
        }
        all.into_iter()
    }
}

impl Members {
    pub(super) fn grow(&self, state: &mut State, at: u8) -> Option<()> {
        let node = state.disks[usize::from(at)]
            .filter(|node| node.leads && node.log.voters == 1 << node.id)?;
        let all = self.all_met(&node, at).filter(|all| *all != node.log.voters)?;
        state.disks[usize::from(at)].as_mut()?.met = [None; PLACES];
        begin(state, at, all & !(1 << node.id), 0)
    }

    pub(super) fn change(&self, state: &mut State, at: u8, asked: Asked) -> Option<()> {
        let new_node = |place: u8| state.disks[usize::from(place)].map(|disk| 1 << disk.id);
        let (adds, removes): (Ids, Ids) = match asked {
            Asked::Add(place) => (new_node(place)?, 0),
            Asked::Remove(id) => (0, 1 << id),
            Asked::Replace(lost, place) => (new_node(place)?, 1 << lost),
        };
        state.left.changes = state.left.changes.checked_sub(1)?;
        begin(state, at, adds, removes)
    }

    /// The leader changes the members, and the operator is told.
    pub(super) fn agree(&self, state: &mut State, change: usize, with: Places) -> Option<()> {
        let Change { leader: at, mut adds, mut removes, before } = state.changes[change]?;
        let leader = state.disks[usize::from(at)].filter(|node| node.leads)?;
        if self.flaw == Flaw::ChangesTwoAtATime {
            for other in state.changes.iter().flatten() {
                (adds, removes) = (adds | other.adds, removes | other.removes);
            }
        }
        let now = leader.log.voters;
        let known = if self.flaw == Flaw::ChangesTheMembersOfBefore { before } else { now };
        let next = (known | adds) & !removes;
        // The last node stays, none comes back that went meanwhile, and what is so already is no change.
        if next == 0 || next & !(now | adds) != 0 || next == now {
            state.changes[change] = None;
            return (with == 0).then_some(());
        }
        let sets = if self.flaw == Flaw::ChangesTwoAtATime { &[next][..] } else { &[now, next] };
        if !self.is_smallest_majority(state, sets, at, with) {
            return None;
        }
        let mut log = leader.log;
        (log.voters, log.is_founding, log.length) = (next, false, log.length + 1);
        append(state, &leader, log, with | bit(at))?;
        if self.flaw == Flaw::VotesBeforeItHasTheData {
            others(state, with)
                .filter(|node| adds & (1 << node.id) != 0)
                .for_each(|node| node.log.writes = 0);
        }
        state.disks[usize::from(at)].as_mut()?.leads = next & (1 << leader.id) != 0;
        state.changes[change] = None;
        state.told = (if state.told == 0 { now } else { state.told } | adds) & !removes;
        state.is_untold |= state.told != next && self.flaw != Flaw::ChangesTwoAtATime;
        Some(())
    }

    /// One node goes on alone, once a majority is lost for good, and where no other one is left with data of the old cluster.
    pub(super) fn recover(&self, state: &mut State, at: u8) -> Option<()> {
        let mut node = state.disks[usize::from(at)].filter(|node| node.log.length > 0)?;
        // A cluster that never took a write has nothing to go on with.
        let has_all = state.acknowledged != 0 && state.acknowledged & !node.log.writes == 0;
        let is_left = |id: &u8| state.disks.iter().flatten().any(|disk| disk.id == *id);
        let is_majority_lost = ids(node.log.voters).filter(is_left).count() * 2
            <= node.log.voters.count_ones() as usize;
        let is_last_member =
            state.disks.iter().flatten().filter(|disk| disk.is_member()).count() == 1;
        if !has_all
            || !(is_majority_lost && is_last_member || self.flaw == Flaw::RecoversBesideTheOthers)
        {
            return None;
        }
        node.id = state.new_id(Order::Higher)?;
        state.homes[usize::from(node.id)] = Some(at);
        node.vote = Vote { term: node.log.term, of: node.id };
        (node.log.voters, node.log.is_founding, node.log.length) =
            (1 << node.id, false, node.log.length + 1);
        (node.leads, node.met) = (true, [None; PLACES]);
        state.disks[usize::from(at)] = Some(node);
        (state.told, state.changes) = (node.log.voters, [None; CHANGES]);
        Some(())
    }

    /// A disk is lost, but never the last one with all that was acknowledged.
    pub(super) fn lose_disk(&self, state: &mut State, at: u8) -> Option<()> {
        let lost = state.disks[usize::from(at)].take()?;
        state.left.losses = state.left.losses.checked_sub(1)?;
        if self.flaw == Flaw::ReusesAnId {
            state.start(at, lost.id);
        }
        is_kept(state).then_some(())
    }

    /// A node without its log does not start. So to the others it is one whose disk is lost.
    pub(super) fn lose_log(&self, state: &mut State, at: u8) -> Option<()> {
        let lost = state.disks[usize::from(at)].take()?;
        state.left.losses = state.left.losses.checked_sub(1)?;
        match self.flaw {
            Flaw::StartsWithoutItsLog => state.start(at, lost.id),
            Flaw::BeginsTwice if at == 0 && self.begins == Beginning::WithData => {
                state.disks[0] = Some(Disk::empty(lost.id).begun());
            }
            _ => {}
        }
        is_kept(state).then_some(())
    }

    pub(super) fn start(&self, state: &mut State, at: u8, order: Order) -> Option<()> {
        if state.disks[usize::from(at)].is_some() || (at == 3 && self.begins != Beginning::Cluster)
        {
            return None;
        }
        state.start(at, state.new_id(order)?);
        Some(())
    }
}

fn is_kept(state: &State) -> bool {
    state.acknowledged == 0
        || state.disks.iter().flatten().any(|disk| state.acknowledged & !disk.log.writes == 0)
}

fn begin(state: &mut State, leader: u8, adds: Ids, removes: Ids) -> Option<()> {
    let before = state.disks[usize::from(leader)].filter(|node| node.leads)?.log.voters;
    let change = Some(Change { leader, adds, removes, before });
    if state.changes.contains(&change) {
        return None;
    }
    let free = state.changes.iter_mut().find(|change| change.is_none())?;
    *free = change;
    Some(())
}
