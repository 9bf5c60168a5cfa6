//! A model of how nodes discover each other, bootstrap a cluster and change its membership. The
//! checker explores all interleavings within fixed bounds: three or four node addresses, and disks
//! that can be lost at any point. The model mirrors `membership/formation.rs`,
//! `membership/changes/mod.rs` and `bootstrap.rs` in `crates/cluster/src`, so update it whenever
//! they change.
//!
//! Raft itself is assumed to be correct, so an election, a write and a membership change are each a
//! single step taken by a majority. Raft's assumption of durable storage is not taken for granted,
//! because votes and logs are stored on disks that can be lost.
//!
//! The model does not cover two cases:
//!
//! - A leader is deposed during a membership change.
//! - Two nodes, A and B, bootstrap a cluster concurrently, and its membership is later changed.
//!
//! A concurrent bootstrap requires a disk to be lost and replaced within one discovery round. A and
//! B then end up in one cluster and lose no writes. However, if A becomes the leader, B keeps the
//! membership from its own first log entry until the next membership change. If B later became the
//! leader and made that change, the new membership would omit A.

mod operator;
mod protocol;
mod state;

use stateright::Checker as _;

use self::{protocol::MembershipModel, state::EventBudget};
use crate::{check, print_report};

/// The safeguard that is deliberately omitted from the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MembershipFlaw {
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

/// The initial state of the model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MembershipInitialState {
    /// Three empty nodes, each configured with the list of all three.
    Empty,
    /// Like `Empty`, but the last node's list contains only itself.
    MismatchedLists,
    /// Like `Empty`, but the first node has data.
    WithData,
    /// A three-node cluster plus a fourth, empty node.
    Cluster,
}

const fn bounds(elections: u8, writes: u8, losses: u8, changes: u8) -> EventBudget {
    EventBudget { elections, writes, losses, changes }
}

const NO_LOST_WRITE: &str = "no acknowledged write is lost";
const MEMBERSHIP_AS_REPORTED: &str = "the membership matches what was reported to the operator";

/// Each flaw, with the initial state and bounds that expose it and the property that it violates.
const FLAWS: &[(MembershipFlaw, MembershipInitialState, EventBudget, &str)] = &[
    (
        MembershipFlaw::BootstrapsWithMajority,
        MembershipInitialState::Empty,
        bounds(2, 1, 1, 0),
        NO_LOST_WRITE,
    ),
    (
        MembershipFlaw::IgnoresMismatchedLists,
        MembershipInitialState::MismatchedLists,
        bounds(2, 2, 0, 0),
        NO_LOST_WRITE,
    ),
    (
        MembershipFlaw::SkipsConfirmationRound,
        MembershipInitialState::Empty,
        bounds(2, 1, 1, 0),
        NO_LOST_WRITE,
    ),
    (
        MembershipFlaw::ReusesNodeId,
        MembershipInitialState::Empty,
        bounds(2, 1, 1, 0),
        NO_LOST_WRITE,
    ),
    (
        MembershipFlaw::StartsWithoutLog,
        MembershipInitialState::Empty,
        bounds(2, 1, 1, 0),
        NO_LOST_WRITE,
    ),
    (
        MembershipFlaw::InitializesTwice,
        MembershipInitialState::WithData,
        bounds(1, 2, 1, 0),
        NO_LOST_WRITE,
    ),
    (
        MembershipFlaw::MistakesNewNodeForOld,
        MembershipInitialState::Empty,
        bounds(2, 1, 1, 0),
        NO_LOST_WRITE,
    ),
    (
        MembershipFlaw::VotesBeforeCatchingUp,
        MembershipInitialState::WithData,
        bounds(1, 1, 1, 0),
        NO_LOST_WRITE,
    ),
    (
        MembershipFlaw::AppliesTwoChangesAtOnce,
        MembershipInitialState::Cluster,
        bounds(1, 1, 0, 2),
        NO_LOST_WRITE,
    ),
    (
        MembershipFlaw::UsesStaleMembership,
        MembershipInitialState::Cluster,
        bounds(0, 0, 0, 2),
        MEMBERSHIP_AS_REPORTED,
    ),
    (
        MembershipFlaw::RecoversWhileOthersExist,
        MembershipInitialState::Cluster,
        bounds(1, 2, 0, 0),
        NO_LOST_WRITE,
    ),
];

fn assert_correct(initial_state: MembershipInitialState, bounds: EventBudget) {
    let (checker, report) =
        check(MembershipModel { flaw: MembershipFlaw::None, initial_state, bounds });
    print_report(&report);
    assert!(checker.is_done(), "the checker did not explore all states");
    checker.assert_properties();
}

#[test]
fn empty_nodes_bootstrap_a_single_cluster() {
    assert_correct(MembershipInitialState::Empty, bounds(2, 2, 1, 0));
}

#[test]
fn first_node_with_data_adds_the_others() {
    assert_correct(MembershipInitialState::WithData, bounds(2, 2, 1, 0));
}

#[test]
fn node_with_mismatched_list_does_not_join() {
    assert_correct(MembershipInitialState::MismatchedLists, bounds(2, 2, 1, 0));
}

#[test]
fn last_surviving_node_recovers_as_a_new_cluster() {
    assert_correct(MembershipInitialState::Cluster, bounds(1, 1, 2, 0));
}

#[test]
fn membership_changes_never_split_the_cluster() {
    assert_correct(MembershipInitialState::Cluster, bounds(1, 1, 1, 2));
}

#[test]
#[ignore = "takes minutes and gigabytes of memory; run it with `make models`"]
fn properties_hold_within_wider_bounds() {
    assert_correct(MembershipInitialState::Empty, bounds(3, 2, 2, 0));
    assert_correct(MembershipInitialState::WithData, bounds(2, 2, 2, 0));
    assert_correct(MembershipInitialState::WithData, bounds(2, 2, 1, 1));
    assert_correct(MembershipInitialState::Cluster, bounds(2, 2, 1, 2));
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
        assert!(path.is_some(), "{flaw:?} was not detected: {report}");
    }
}
