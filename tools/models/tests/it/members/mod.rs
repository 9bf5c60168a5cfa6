//! A model of how nodes find each other, make a cluster and change its members, checked through all its interleavings within its bounds: three or four
//! places for nodes, and disks that are lost at any moment. It follows `formation.rs`, `membership.rs` and `begin.rs` in
//! `crates/cluster/src`; a change there is a change here.
//!
//! Raft itself is taken for granted: an election, a write and a change of members are one step each, of a majority. What it rests on is not: votes and
//! logs lie on disks.
//!
//! Not covered: a leader that is deposed in the middle of a change, and changes in a cluster that two nodes founded at the same time. That takes a disk
//! that is lost and replaced within a round of questions. The two end up in one cluster and lose no write, but the founder that follows keeps the
//! members of its own first entry until the next change, and would leave the other founder out of that.

mod operator;
mod protocol;
mod state;

use stateright::Checker as _;

use self::{protocol::Members, state::Bounds};
use crate::{check, tell};

/// What the protocol leaves out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Flaw {
    None,
    FormsWithAMajority,
    FormsAmongOtherLists,
    AsksOnce,
    ReusesAnId,
    StartsWithoutItsLog,
    BeginsTwice,
    TakesTheNewNodeForTheOld,
    VotesBeforeItHasTheData,
    ChangesTwoAtATime,
    ChangesTheMembersOfBefore,
    RecoversBesideTheOthers,
}

/// How it is when the model begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Beginning {
    /// Three empty nodes, each with the list of all.
    Empty,
    /// The last of them was given a list of itself alone.
    OtherLists,
    /// The first of them has data.
    WithData,
    /// Three nodes are a cluster, and there is a fourth, empty one.
    Cluster,
}

const fn bounds(elections: u8, writes: u8, losses: u8, changes: u8) -> Bounds {
    Bounds { elections, writes, losses, changes }
}

const LOST: &str = "no acknowledged write is lost";
const UNTOLD: &str = "the members are those that the operator was told";

/// Each with where, and within which bounds, it is found, and what it breaks.
const FLAWS: &[(Flaw, Beginning, Bounds, &str)] = &[
    (Flaw::FormsWithAMajority, Beginning::Empty, bounds(2, 1, 1, 0), LOST),
    (Flaw::FormsAmongOtherLists, Beginning::OtherLists, bounds(2, 2, 0, 0), LOST),
    (Flaw::AsksOnce, Beginning::Empty, bounds(2, 1, 1, 0), LOST),
    (Flaw::ReusesAnId, Beginning::Empty, bounds(2, 1, 1, 0), LOST),
    (Flaw::StartsWithoutItsLog, Beginning::Empty, bounds(2, 1, 1, 0), LOST),
    (Flaw::BeginsTwice, Beginning::WithData, bounds(1, 2, 1, 0), LOST),
    (Flaw::TakesTheNewNodeForTheOld, Beginning::Empty, bounds(2, 1, 1, 0), LOST),
    (Flaw::VotesBeforeItHasTheData, Beginning::WithData, bounds(1, 1, 1, 0), LOST),
    (Flaw::ChangesTwoAtATime, Beginning::Cluster, bounds(1, 1, 0, 2), LOST),
    (Flaw::ChangesTheMembersOfBefore, Beginning::Cluster, bounds(0, 0, 0, 2), UNTOLD),
    (Flaw::RecoversBesideTheOthers, Beginning::Cluster, bounds(1, 2, 0, 0), LOST),
];

fn is_sound(begins: Beginning, bounds: Bounds) {
    let (checked, report) = check(Members { flaw: Flaw::None, begins, bounds });
    tell(&report);
    assert!(checked.is_done(), "the checker went through all states");
    checked.assert_properties();
}

#[test]
fn nodes_that_find_each_other_make_one_cluster() {
    is_sound(Beginning::Empty, bounds(2, 2, 1, 0));
}

#[test]
fn a_first_node_with_data_takes_in_the_others() {
    is_sound(Beginning::WithData, bounds(2, 2, 1, 0));
}

#[test]
fn a_node_with_another_list_stays_out() {
    is_sound(Beginning::OtherLists, bounds(2, 2, 1, 0));
}

#[test]
fn one_node_of_three_goes_on_as_a_new_cluster() {
    is_sound(Beginning::Cluster, bounds(1, 1, 2, 0));
}

#[test]
fn members_change_without_a_second_cluster() {
    is_sound(Beginning::Cluster, bounds(1, 1, 1, 2));
}

#[test]
#[ignore = "make models: it takes minutes, and gigabytes of memory"]
fn the_same_within_wider_bounds() {
    is_sound(Beginning::Empty, bounds(3, 2, 2, 0));
    is_sound(Beginning::WithData, bounds(2, 2, 2, 0));
    is_sound(Beginning::WithData, bounds(2, 2, 1, 1));
    is_sound(Beginning::Cluster, bounds(2, 2, 1, 2));
}

#[test]
fn every_flaw_of_the_formation_breaks_a_promise() {
    for (flaw, begins, bounds, broken) in FLAWS.iter().copied() {
        let (checked, report) = check(Members { flaw, begins, bounds });
        let path = checked.discovery(broken);
        tell(&format!("{report}  {:?}\n", path.clone().map(stateright::Path::into_actions)));
        assert!(path.is_some(), "{flaw:?} was not found: {report}");
    }
}
