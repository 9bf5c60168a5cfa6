//! The steps by which nodes find each other, elect a leader and write. What a majority agrees on is one step; what lies on disks is not safe.

use stateright::{Model, Property};

use super::{
    Beginning, Flaw,
    operator::Asked,
    state::{Bounds, CHANGES, Disk, Ids, Log, Met, Order, PLACES, Places, State, Vote, ids},
};

/// The model, with its bounds, and perhaps a deliberate fault.
#[derive(Debug, Clone)]
pub(super) struct Members {
    pub(super) flaw: Flaw,
    pub(super) begins: Beginning,
    pub(super) bounds: Bounds,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// A node asks the one at a place who it is.
    Ask(u8, u8),
    /// It makes the cluster.
    Found(u8),
    /// A leader that is the only member takes in the others of its list.
    Grow(u8),
    /// A node is elected, by those at these places and itself.
    Elect(u8, Places),
    /// A leader has a write acknowledged by these.
    Write(u8, Places),
    /// A leader brings the log of one other node to its own end.
    Replicate(u8, u8),
    /// The operator has a leader change the members.
    Change(u8, Asked),
    /// These, and the leader, agree to a change.
    Agree(usize, Places),
    /// `kvstore cluster recover`: a node goes on alone, as a new cluster.
    Recover(u8),
    /// A machine or its disk is gone.
    LoseDisk(u8),
    /// The log alone is gone.
    LoseLog(u8),
    /// A node is started with an empty directory.
    Start(u8, Order),
}

impl Model for Members {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![match self.begins {
            Beginning::Empty | Beginning::OtherLists => State::empty(3, self.bounds),
            Beginning::WithData => State::empty(3, self.bounds).with_data(),
            Beginning::Cluster => State::empty(PLACES as u8, self.bounds).with_a_cluster(3),
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let places = || 0..PLACES as u8;
        for at in places() {
            actions.extend(places().map(|place| Action::Ask(at, place)));
            actions.extend([Action::Found(at), Action::Grow(at), Action::Recover(at)]);
            actions.extend(places().map(|place| Action::Replicate(at, place)));
            for with in 0..1 << PLACES {
                actions.extend([Action::Elect(at, with), Action::Write(at, with)]);
            }
            actions.extend([Action::Start(at, Order::Lower), Action::Start(at, Order::Higher)]);
            if state.left.losses > 0 {
                actions.extend([Action::LoseDisk(at), Action::LoseLog(at)]);
            }
            if state.left.changes > 0 {
                actions.extend(Asked::all(state).map(|asked| Action::Change(at, asked)));
            }
        }
        actions.extend(
            (0..CHANGES)
                .flat_map(|change| (0..1 << PLACES).map(move |with| Action::Agree(change, with))),
        );
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = *last;
        match action {
            Action::Ask(at, place) => self.ask(&mut state, at, place),
            Action::Found(at) => self.found(&mut state, at),
            Action::Grow(at) => self.grow(&mut state, at),
            Action::Elect(at, with) => self.elect(&mut state, at, with),
            Action::Write(at, with) => self.write(&mut state, at, with),
            Action::Replicate(at, place) => self.replicate(&mut state, at, place),
            Action::Change(at, asked) => self.change(&mut state, at, asked),
            Action::Agree(change, with) => self.agree(&mut state, change, with),
            Action::Recover(at) => self.recover(&mut state, at),
            Action::LoseDisk(at) => self.lose_disk(&mut state, at),
            Action::LoseLog(at) => self.lose_log(&mut state, at),
            Action::Start(at, order) => self.start(&mut state, at, order),
        }?;
        // An action that changes nothing is none.
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("no acknowledged write is lost", |_, state: &State| !state.is_lost),
            Property::always(
                "the members are those that the operator was told",
                |_, state: &State| !state.is_untold,
            ),
            Property::sometimes("writes go on after all that may happen", |_, state: &State| {
                let Bounds { writes, losses, changes, .. } = state.left;
                (writes, losses, changes) == (0, 0, 0) && state.changes == [None; CHANGES]
            }),
        ]
    }
}

pub(super) fn bit(place: u8) -> Places {
    1 << place
}

impl Members {
    /// The list of nodes that one was given.
    fn list(&self, place: u8) -> Places {
        match (self.begins, place) {
            (Beginning::OtherLists, 2) => bit(2),
            // One that comes later is given the new list.
            (_, 3) => 0b1111,
            _ => 0b0111,
        }
    }

    fn ask(&self, state: &mut State, at: u8, place: u8) -> Option<()> {
        let (mut node, other) = (state.disks[usize::from(at)]?, state.disks[usize::from(place)]?);
        let others = self.list(at) & !bit(at);
        let grows = node.leads && node.log.voters == 1 << node.id;
        if others & bit(place) == 0 || (node.is_member() && !grows) {
            return None;
        }
        let is_first_round = (0..PLACES as u8)
            .any(|place| others & bit(place) != 0 && node.met[usize::from(place)].is_none());
        let has_other_list =
            self.list(at) != self.list(place) && self.flaw != Flaw::FormsAmongOtherLists;
        let met = &mut node.met[usize::from(place)];
        match met {
            _ if other.is_member() || has_other_list => node.met = [None; PLACES],
            None => *met = Some(Met { id: other.id, is_confirmed: false }),
            Some(_) if is_first_round => return None,
            Some(met) if met.id == other.id => met.is_confirmed = true,
            Some(_) => node.met = [None; PLACES],
        }
        state.disks[usize::from(at)] = Some(node);
        Some(())
    }

    /// The nodes that a node has met and itself, if all of its list are there.
    pub(super) fn all_met(&self, node: &Disk, at: u8) -> Option<Ids> {
        let list = self.list(at);
        let met = node.met.iter().flatten().filter(|met| {
            met.is_confirmed
                || self.flaw == Flaw::AsksOnce
                || node.leads
                || self.flaw == Flaw::FormsWithAMajority
        });
        let all = met.fold(1 << node.id, |all: Ids, met| all | 1 << met.id);
        let is_enough = all.count_ones() == list.count_ones()
            || (self.flaw == Flaw::FormsWithAMajority && all.count_ones() * 2 > list.count_ones());
        is_enough.then_some(all)
    }

    fn found(&self, state: &mut State, at: u8) -> Option<()> {
        let node = state.disks[usize::from(at)].as_mut()?;
        let voters = self.all_met(node, at)?;
        if node.is_member() || ids(voters).next() != Some(node.id) {
            return None;
        }
        node.vote = Vote { term: 0, of: node.id };
        node.log = Log { length: 1, voters, is_founding: true, ..Log::default() };
        node.met = [None; PLACES];
        Some(())
    }

    fn elect(&self, state: &mut State, at: u8, with: Places) -> Option<()> {
        let node = state.disks[usize::from(at)]?;
        state.left.elections = state.left.elections.checked_sub(1)?;
        if node.log.voters & (1 << node.id) == 0
            || !self.is_smallest_majority(state, &[node.log.voters], at, with)
        {
            return None;
        }
        let end = |log: &Log| (log.term, log.length);
        let mut term = node.vote.term;
        for voter in others(state, with) {
            term = term.max(voter.vote.term);
            if end(&voter.log) > end(&node.log) {
                return None;
            }
        }
        let vote = Vote { term: term + 1, of: node.id };
        for voter in others(state, with | bit(at)) {
            (voter.vote, voter.leads, voter.met) = (vote, false, [None; PLACES]);
        }
        let leader = state.disks[usize::from(at)].as_mut()?;
        leader.leads = true;
        // A leadership begins with an entry that says nothing.
        (leader.log.term, leader.log.length) = (vote.term, node.log.length + 1);
        state.is_lost |= state.acknowledged & !node.log.writes != 0;
        Some(())
    }

    fn write(&self, state: &mut State, at: u8, with: Places) -> Option<()> {
        let leader = state.disks[usize::from(at)].filter(|node| node.leads)?;
        state.left.writes = state.left.writes.checked_sub(1)?;
        let mut log = leader.log;
        if !self.is_smallest_majority(state, &[log.voters], at, with) {
            return None;
        }
        if state.told == 0 {
            state.told = log.voters;
        }
        let write = 1 << self.bounds.writes.saturating_sub(state.left.writes);
        state.is_lost |= state.acknowledged & !log.writes != 0;
        state.acknowledged |= write;
        log.writes |= write;
        log.length += 1;
        append(state, &leader, log, with | bit(at))
    }

    fn replicate(&self, state: &mut State, at: u8, place: u8) -> Option<()> {
        let leader = state.disks[usize::from(at)].filter(|node| node.leads && at != place)?;
        let follower = state.disks[usize::from(place)]?;
        let is_named = ids(leader.log.voters).any(|id| self.is_there(state, id, place));
        // What it has already it need not get.
        let is_behind =
            (follower.log.term, follower.log.length) != (leader.log.term, leader.log.length);
        (is_named && is_behind).then_some(())?;
        append(state, &leader, leader.log, bit(place))
    }

    /// Whether what answers at a place is this node.
    fn is_there(&self, state: &State, id: u8, place: u8) -> bool {
        let answers = |disk: &Disk| disk.id == id || self.flaw == Flaw::TakesTheNewNodeForTheOld;
        state.homes[usize::from(id)] == Some(place)
            && state.disks[usize::from(place)].as_ref().is_some_and(answers)
    }

    /// Whether the node and those at these places are a majority of each set of members, and none of them is needless: others can follow later.
    pub(super) fn is_smallest_majority(
        &self,
        state: &State,
        sets: &[Ids],
        at: u8,
        with: Places,
    ) -> bool {
        let is_majority = |places: Places| {
            sets.iter().all(|voters| {
                let agree = ids(*voters).filter(|id| {
                    (0..PLACES as u8)
                        .any(|place| places & bit(place) != 0 && self.is_there(state, *id, place))
                });
                agree.count() * 2 > voters.count_ones() as usize
            })
        };
        let all = with | bit(at);
        with & bit(at) == 0
            && is_majority(all)
            && !(0..PLACES as u8)
                .any(|place| with & bit(place) != 0 && is_majority(all & !bit(place)))
    }
}

pub(super) fn others(state: &mut State, places: Places) -> impl Iterator<Item = &mut Disk> {
    state
        .disks
        .iter_mut()
        .enumerate()
        .filter(move |(place, _)| places & (1 << place) != 0)
        .filter_map(|(_, disk)| disk.as_mut())
}

/// Has the nodes at these places, the leader perhaps among them, take its log, if none knows of a later leader.
pub(super) fn append(state: &mut State, leader: &Disk, log: Log, places: Places) -> Option<()> {
    for node in others(state, places) {
        if node.vote.term >= leader.vote.term && node.vote != leader.vote {
            return None;
        }
        let keeps_its_own = log.is_founding && node.log.is_founding;
        node.log = if keeps_its_own { Log { voters: node.log.voters, ..log } } else { log };
        (node.vote, node.leads, node.met) = (leader.vote, node.id == leader.id, [None; PLACES]);
    }
    Some(())
}
