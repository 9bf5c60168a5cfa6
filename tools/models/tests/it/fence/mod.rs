//! A model of the Redis cache's fencing protocol. The checker explores all interleavings within
//! fixed bounds: two nodes, one key, up to two writes, a few reads, and faults at any point. The
//! model mirrors `redis_cache/fencing.rs`, `write_guard.rs`, `fence_keeper.rs` and the Lua scripts
//! step by step, so update it whenever they change.
//!
//! The fence is a record in the backing store, and nodes may use the cache only while it is open.
//! Read the module comment of `redis_cache` in `crates/postgres` first, because it describes the
//! protocol and defines the terms epoch, lease, instance, marker and fill token.
//!
//! Each deliberate flaw omits one safeguard from the protocol. The checker must then find a stale
//! read, which shows both that the safeguard is necessary and that the checker is effective.

mod faults;
mod keeper;
mod model;
mod protocol;
mod reads;
mod state;
mod writes;

use stateright::Checker as _;

use self::model::{FenceFlaw, FenceInitialState, FenceModel, Standby};
use crate::{check, print_report};

/// Each flaw, with the initial state, the standby and the bounds (writes, reads, faults) that
/// expose it.
const FLAWS: &[(FenceFlaw, FenceInitialState, Standby, usize, u8, u8)] = &[
    (FenceFlaw::FillsWithoutToken, FenceInitialState::OpenOrClosed, Standby::None, 1, 2, 0),
    (FenceFlaw::SkipsInvalidationMarker, FenceInitialState::OpenOrClosed, Standby::None, 1, 2, 0),
    (FenceFlaw::SkipsLeaseWait, FenceInitialState::OpenOrClosed, Standby::None, 1, 2, 1),
    (FenceFlaw::TrustsExpiredLease, FenceInitialState::OpenOrClosed, Standby::None, 1, 2, 1),
    (FenceFlaw::UsesEpochAtFillTime, FenceInitialState::OpenOrClosed, Standby::None, 1, 2, 1),
    (FenceFlaw::SkipsInstanceCheck, FenceInitialState::OpenOrClosed, Standby::None, 1, 2, 1),
    (FenceFlaw::OpensWithoutAgreement, FenceInitialState::OpenOrClosed, Standby::None, 1, 2, 1),
    (
        FenceFlaw::AgreesDespiteUnprotectedWrites,
        FenceInitialState::OpenOrClosed,
        Standby::None,
        1,
        2,
        1,
    ),
    (FenceFlaw::AgreesTwiceInOneEpoch, FenceInitialState::OpenOrClosed, Standby::None, 1, 2, 1),
    (
        FenceFlaw::SkipsLeaseWaitOnNewInstance,
        FenceInitialState::OpenOrClosed,
        Standby::None,
        1,
        2,
        1,
    ),
    (
        FenceFlaw::TrustsEntriesFromPreviousServer,
        FenceInitialState::OpenOrClosed,
        Standby::Lagging,
        1,
        2,
        1,
    ),
    (
        FenceFlaw::KeepsStateFromPreviousServer,
        FenceInitialState::WithNonCachingNode,
        Standby::Lagging,
        1,
        2,
        1,
    ),
    (
        FenceFlaw::TrustsProtectionFromPreviousServer,
        FenceInitialState::WithNonCachingNode,
        Standby::Lagging,
        1,
        2,
        1,
    ),
    (FenceFlaw::BypassesFence, FenceInitialState::WithNonCachingNode, Standby::None, 1, 2, 0),
    (FenceFlaw::WritesBeforeJoining, FenceInitialState::Open, Standby::Lagging, 1, 2, 2),
    (FenceFlaw::ReadsBeforeJoining, FenceInitialState::Open, Standby::Lagging, 1, 2, 2),
];

fn assert_no_stale_read(
    initial_state: FenceInitialState,
    standby: Standby,
    writes: usize,
    reads: u8,
    faults: u8,
) {
    let (checker, report) =
        check(FenceModel { flaw: FenceFlaw::None, initial_state, standby, writes, reads, faults });
    print_report(&report);
    assert!(checker.is_done(), "the checker did not explore all states");
    checker.assert_properties();
}

#[test]
fn no_interleaving_of_two_nodes_causes_a_stale_read() {
    assert_no_stale_read(FenceInitialState::OpenOrClosed, Standby::None, 1, 2, 1);
}

#[test]
fn failover_never_exposes_stale_or_lost_values() {
    assert_no_stale_read(FenceInitialState::OpenOrClosed, Standby::Lagging, 1, 2, 1);
    assert_no_stale_read(FenceInitialState::WithNonCachingNode, Standby::Lagging, 2, 2, 1);
}

#[test]
#[ignore = "takes minutes and gigabytes of memory; run it with `make models`"]
fn no_stale_read_within_wider_bounds() {
    assert_no_stale_read(FenceInitialState::OpenOrClosed, Standby::None, 2, 2, 1);
    assert_no_stale_read(FenceInitialState::OpenOrClosed, Standby::None, 1, 2, 2);
    assert_no_stale_read(FenceInitialState::Open, Standby::None, 1, 3, 2);
    assert_no_stale_read(FenceInitialState::Open, Standby::None, 2, 2, 2);
}

#[test]
#[ignore = "explores 12 million states; run it with `make models`"]
fn failover_with_a_second_fault_causes_no_stale_read() {
    assert_no_stale_read(FenceInitialState::OpenOrClosed, Standby::Lagging, 1, 2, 2);
}

#[test]
fn every_flaw_causes_a_stale_read() {
    for (flaw, initial_state, standby, writes, reads, faults) in FLAWS.iter().copied() {
        let (checker, report) =
            check(FenceModel { flaw, initial_state, standby, writes, reads, faults });
        let path = checker.discovery("no read is stale");
        assert!(path.is_some(), "{flaw:?} was not detected: {report}");
        print_report(&format!("{report}  {:?}\n", path.map(stateright::Path::into_actions)));
    }
}
