//! A model of how nodes find each other, make a cluster and change its members, checked through all
//! its interleavings within its bounds: three or four places for nodes, and disks that are lost at
//! any moment. It follows `formation.rs`, `membership.rs` and `bootstrap.rs` in
//! `crates/cluster/src`; a change there is a change here.
//!
//! Raft itself is taken for granted: an election, a write and a change of members are one step
//! each, of a majority. What it rests on is not: votes and logs lie on disks.
//!
//! Not covered: a leader that is deposed in the middle of a change, and changes in a cluster that
//! two nodes founded at the same time. That takes a disk that is lost and replaced within a round
//! of questions. The two end up in one cluster and lose no write, but the founder that follows
//! keeps the members of its own first entry until the next change, and would leave the other
//! founder out of that.

mod operator;
mod protocol;
mod state;

use stateright::Checker as _;

use self::{protocol::MembershipModel, state::Bounds};
use crate::{check, print_report};

/// What the protocol leaves out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Flaw {
    None,
    BootstrapsWithMajority,
    IgnoresMismatchedLists,
    SkipsConfirmationRound,
    ReusesNodeId,
    StartsWithoutLog,
    InitializesTwice,
    MistakesNewNodeForOld,
    VotesBeforeCatchingUp,
    AppliesTwoChangesAtOnce,
    UsesStaleMembership,
    RecoversWhileOthersExist,
}

/// How it is when the model begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InitialState {
    /// Three empty nodes, each with the list of all.
    Empty,
    /// The last of them was given a list of itself alone.
    MismatchedLists,
    /// The first of them has data.
    WithData,
    /// Three nodes are a cluster, and there is a fourth, empty one.
    Cluster,
}

const fn bounds(elections: u8, writes: u8, losses: u8, changes: u8) -> Bounds {
    Bounds { elections, writes, losses, changes }
}

const NO_LOST_WRITE: &str = "no acknowledged write is lost";
const MEMBERSHIP_AS_REPORTED: &str = "the members are those that the operator was told";

/// Each with where, and within which bounds, it is found, and what it breaks.
const FLAWS: &[(Flaw, InitialState, Bounds, &str)] = &[
    (Flaw::BootstrapsWithMajority, InitialState::Empty, bounds(2, 1, 1, 0), NO_LOST_WRITE),
    (
        Flaw::IgnoresMismatchedLists,
        InitialState::MismatchedLists,
        bounds(2, 2, 0, 0),
        NO_LOST_WRITE,
    ),
    (Flaw::SkipsConfirmationRound, InitialState::Empty, bounds(2, 1, 1, 0), NO_LOST_WRITE),
    (Flaw::ReusesNodeId, InitialState::Empty, bounds(2, 1, 1, 0), NO_LOST_WRITE),
    (Flaw::StartsWithoutLog, InitialState::Empty, bounds(2, 1, 1, 0), NO_LOST_WRITE),
    (Flaw::InitializesTwice, InitialState::WithData, bounds(1, 2, 1, 0), NO_LOST_WRITE),
    (Flaw::MistakesNewNodeForOld, InitialState::Empty, bounds(2, 1, 1, 0), NO_LOST_WRITE),
    (Flaw::VotesBeforeCatchingUp, InitialState::WithData, bounds(1, 1, 1, 0), NO_LOST_WRITE),
    (Flaw::AppliesTwoChangesAtOnce, InitialState::Cluster, bounds(1, 1, 0, 2), NO_LOST_WRITE),
    (Flaw::UsesStaleMembership, InitialState::Cluster, bounds(0, 0, 0, 2), MEMBERSHIP_AS_REPORTED),
    (Flaw::RecoversWhileOthersExist, InitialState::Cluster, bounds(1, 2, 0, 0), NO_LOST_WRITE),
];

fn assert_correct(initial_state: InitialState, bounds: Bounds) {
    let (checker, report) = check(MembershipModel { flaw: Flaw::None, initial_state, bounds });
    print_report(&report);
    assert!(checker.is_done(), "the checker went through all states");
    checker.assert_properties();
}

#[test]
fn empty_nodes_bootstrap_a_single_cluster() {
    assert_correct(InitialState::Empty, bounds(2, 2, 1, 0));
}

#[test]
fn first_node_with_data_adds_the_others() {
    assert_correct(InitialState::WithData, bounds(2, 2, 1, 0));
}

#[test]
fn node_with_mismatched_list_does_not_join() {
    assert_correct(InitialState::MismatchedLists, bounds(2, 2, 1, 0));
}

#[test]
fn last_surviving_node_recovers_as_a_new_cluster() {
    assert_correct(InitialState::Cluster, bounds(1, 1, 2, 0));
}

#[test]
fn membership_changes_never_split_the_cluster() {
    assert_correct(InitialState::Cluster, bounds(1, 1, 1, 2));
}

#[test]
#[ignore = "make models: it takes minutes, and gigabytes of memory"]
fn properties_hold_within_wider_bounds() {
    assert_correct(InitialState::Empty, bounds(3, 2, 2, 0));
    assert_correct(InitialState::WithData, bounds(2, 2, 2, 0));
    assert_correct(InitialState::WithData, bounds(2, 2, 1, 1));
    assert_correct(InitialState::Cluster, bounds(2, 2, 1, 2));
}

#[test]
fn every_flaw_violates_a_property() {
    for (flaw, initial_state, bounds, property) in FLAWS.iter().copied() {
        let (checker, report) = check(MembershipModel { flaw, initial_state, bounds });
        let path = checker.discovery(property);
        print_report(&format!(
            "{report}  {:?}\n",
            path.clone().map(stateright::Path::into_actions)
        ));
        assert!(path.is_some(), "{flaw:?} was not found: {report}");
    }
}
