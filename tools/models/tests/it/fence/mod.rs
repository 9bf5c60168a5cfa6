//! A model of the fenced cache's protocol, checked through all its interleavings within its bounds: two nodes, one key, two writes,
//! some reads, and any faults at any moment. The model follows `redis_cache/fencing.rs`, `write_guard.rs`, `fence_keeper.rs` and the
//! scripts step by step; a change there is a change here.
//!
//! Each deliberate fault leaves out one thing that the protocol does. That the checker finds a stale read then shows that this thing is
//! needed, and that the checker looks.

mod faults;
mod protocol;
mod state;

use stateright::Checker as _;

use self::protocol::FenceModel;
use crate::{check, print_report};

/// What the protocol leaves out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Flaw {
    None,
    FillsWithoutToken,
    SkipsInvalidationMarker,
    SkipsLeaseWait,
    TrustsExpiredLease,
    UsesEpochAtFillTime,
    SkipsInstanceCheck,
    OpensWithoutAgreement,
    AgreesDespiteUnprotectedWrites,
    AgreesTwiceInOneEpoch,
    SkipsLeaseWaitOnNewInstance,
    TrustsEntriesFromPreviousServer,
    KeepsStateFromPreviousServer,
    TrustsProtectionFromPreviousServer,
    WritesBeforeJoining,
    BypassesFence,
}

/// What takes over where the backing store's server fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Standby {
    None,
    /// One that lacks what was written last.
    Lagging,
}

/// How it is when the model begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InitialState {
    /// The fence is open and both nodes are at work.
    Open,
    /// Or somebody has just closed it.
    OpenOrClosed,
    /// The same beside a node without Redis.
    WithNonCachingNode,
}

/// Each with where, and within which bounds, it is found: writes, reads, faults.
const FLAWS: &[(Flaw, InitialState, Standby, usize, u8, u8)] = &[
    (Flaw::FillsWithoutToken, InitialState::OpenOrClosed, Standby::None, 1, 2, 0),
    (Flaw::SkipsInvalidationMarker, InitialState::OpenOrClosed, Standby::None, 1, 2, 0),
    (Flaw::SkipsLeaseWait, InitialState::OpenOrClosed, Standby::None, 1, 2, 1),
    (Flaw::TrustsExpiredLease, InitialState::OpenOrClosed, Standby::None, 1, 2, 1),
    (Flaw::UsesEpochAtFillTime, InitialState::OpenOrClosed, Standby::None, 1, 2, 1),
    (Flaw::SkipsInstanceCheck, InitialState::OpenOrClosed, Standby::None, 1, 2, 1),
    (Flaw::OpensWithoutAgreement, InitialState::OpenOrClosed, Standby::None, 1, 2, 1),
    (Flaw::AgreesDespiteUnprotectedWrites, InitialState::OpenOrClosed, Standby::None, 1, 2, 1),
    (Flaw::AgreesTwiceInOneEpoch, InitialState::OpenOrClosed, Standby::None, 1, 2, 1),
    (Flaw::SkipsLeaseWaitOnNewInstance, InitialState::OpenOrClosed, Standby::None, 1, 2, 1),
    (Flaw::TrustsEntriesFromPreviousServer, InitialState::OpenOrClosed, Standby::Lagging, 1, 2, 1),
    (
        Flaw::KeepsStateFromPreviousServer,
        InitialState::WithNonCachingNode,
        Standby::Lagging,
        1,
        2,
        1,
    ),
    (
        Flaw::TrustsProtectionFromPreviousServer,
        InitialState::WithNonCachingNode,
        Standby::Lagging,
        1,
        2,
        1,
    ),
    (Flaw::BypassesFence, InitialState::WithNonCachingNode, Standby::None, 1, 2, 0),
    (Flaw::WritesBeforeJoining, InitialState::Open, Standby::Lagging, 1, 2, 2),
];

fn assert_no_stale_read(
    initial_state: InitialState,
    standby: Standby,
    writes: usize,
    reads: u8,
    faults: u8,
) {
    let (checker, report) =
        check(FenceModel { flaw: Flaw::None, initial_state, standby, writes, reads, faults });
    print_report(&report);
    assert!(checker.is_done(), "the checker went through all states");
    checker.assert_properties();
}

#[test]
fn no_interleaving_of_two_nodes_causes_a_stale_read() {
    assert_no_stale_read(InitialState::OpenOrClosed, Standby::None, 1, 2, 1);
}

#[test]
fn failover_never_exposes_stale_or_lost_values() {
    assert_no_stale_read(InitialState::OpenOrClosed, Standby::Lagging, 1, 2, 1);
    assert_no_stale_read(InitialState::WithNonCachingNode, Standby::Lagging, 2, 2, 1);
}

#[test]
#[ignore = "make models: it takes minutes, and gigabytes of memory"]
fn no_stale_read_within_wider_bounds() {
    assert_no_stale_read(InitialState::OpenOrClosed, Standby::None, 2, 2, 1);
    assert_no_stale_read(InitialState::OpenOrClosed, Standby::None, 1, 2, 2);
    assert_no_stale_read(InitialState::Open, Standby::None, 1, 3, 2);
    assert_no_stale_read(InitialState::Open, Standby::None, 2, 2, 2);
    assert_no_stale_read(InitialState::OpenOrClosed, Standby::Lagging, 1, 2, 2);
}

#[test]
fn every_flaw_causes_a_stale_read() {
    for (flaw, initial_state, standby, writes, reads, faults) in FLAWS.iter().copied() {
        let (checker, report) =
            check(FenceModel { flaw, initial_state, standby, writes, reads, faults });
        let path = checker.discovery("no read is older than what was told before it began");
        assert!(path.is_some(), "{flaw:?} was not found: {report}");
        print_report(&format!("{report}  {:?}\n", path.map(stateright::Path::into_actions)));
    }
}
