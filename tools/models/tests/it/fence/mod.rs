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

use self::protocol::Fenced;
use crate::{check, tell};

/// What the protocol leaves out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Flaw {
    None,
    FillsWithoutAToken,
    SetsNoMark,
    WaitsForNoLease,
    CountsAnEndedLease,
    StampsTheEpochOfTheFill,
    AsksForNoInstance,
    OpensWithoutAgreement,
    AgreesWithBareWrites,
    AgreesAnew,
    MarksElsewhereAtOnce,
    CountsEntriesOfAnotherServer,
    RemembersAnotherServer,
    WritesUnderTheCoverOfAnotherServer,
    WritesBeforeItJoins,
    WritesPastTheFence,
}

/// What takes over where the backing store's server fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Standby {
    None,
    /// One that lacks what was written last.
    Behind,
}

/// How it is when the model begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Beginning {
    /// The fence is open and both nodes are at work.
    Open,
    /// Or somebody has just closed it.
    OpenOrClosed,
    /// The same beside a node without Redis.
    BesideAPlainNode,
}

/// Each with where, and within which bounds, it is found: writes, reads, faults.
const FLAWS: &[(Flaw, Beginning, Standby, usize, u8, u8)] = &[
    (Flaw::FillsWithoutAToken, Beginning::OpenOrClosed, Standby::None, 1, 2, 0),
    (Flaw::SetsNoMark, Beginning::OpenOrClosed, Standby::None, 1, 2, 0),
    (Flaw::WaitsForNoLease, Beginning::OpenOrClosed, Standby::None, 1, 2, 1),
    (Flaw::CountsAnEndedLease, Beginning::OpenOrClosed, Standby::None, 1, 2, 1),
    (Flaw::StampsTheEpochOfTheFill, Beginning::OpenOrClosed, Standby::None, 1, 2, 1),
    (Flaw::AsksForNoInstance, Beginning::OpenOrClosed, Standby::None, 1, 2, 1),
    (Flaw::OpensWithoutAgreement, Beginning::OpenOrClosed, Standby::None, 1, 2, 1),
    (Flaw::AgreesWithBareWrites, Beginning::OpenOrClosed, Standby::None, 1, 2, 1),
    (Flaw::AgreesAnew, Beginning::OpenOrClosed, Standby::None, 1, 2, 1),
    (Flaw::MarksElsewhereAtOnce, Beginning::OpenOrClosed, Standby::None, 1, 2, 1),
    (Flaw::CountsEntriesOfAnotherServer, Beginning::OpenOrClosed, Standby::Behind, 1, 2, 1),
    (Flaw::RemembersAnotherServer, Beginning::BesideAPlainNode, Standby::Behind, 1, 2, 1),
    (
        Flaw::WritesUnderTheCoverOfAnotherServer,
        Beginning::BesideAPlainNode,
        Standby::Behind,
        1,
        2,
        1,
    ),
    (Flaw::WritesPastTheFence, Beginning::BesideAPlainNode, Standby::None, 1, 2, 0),
    (Flaw::WritesBeforeItJoins, Beginning::Open, Standby::Behind, 1, 2, 2),
];

fn has_no_stale_read(begins: Beginning, standby: Standby, writes: usize, reads: u8, faults: u8) {
    let (checked, report) =
        check(Fenced { flaw: Flaw::None, begins, standby, writes, reads, faults });
    tell(&report);
    assert!(checked.is_done(), "the checker went through all states");
    checked.assert_properties();
}

#[test]
fn no_interleaving_of_two_nodes_gives_a_stale_read() {
    has_no_stale_read(Beginning::OpenOrClosed, Standby::None, 1, 2, 1);
}

#[test]
fn no_failover_gives_a_stale_read_nor_one_that_was_lost() {
    has_no_stale_read(Beginning::OpenOrClosed, Standby::Behind, 1, 2, 1);
    has_no_stale_read(Beginning::BesideAPlainNode, Standby::Behind, 2, 2, 1);
}

#[test]
#[ignore = "make models: it takes minutes, and gigabytes of memory"]
fn no_interleaving_gives_a_stale_read_within_wider_bounds() {
    has_no_stale_read(Beginning::OpenOrClosed, Standby::None, 2, 2, 1);
    has_no_stale_read(Beginning::OpenOrClosed, Standby::None, 1, 2, 2);
    has_no_stale_read(Beginning::Open, Standby::None, 1, 3, 2);
    has_no_stale_read(Beginning::Open, Standby::None, 2, 2, 2);
    has_no_stale_read(Beginning::OpenOrClosed, Standby::Behind, 1, 2, 2);
}

#[test]
fn every_flaw_of_the_protocol_gives_a_stale_read() {
    for (flaw, begins, standby, writes, reads, faults) in FLAWS.iter().copied() {
        let (checked, report) = check(Fenced { flaw, begins, standby, writes, reads, faults });
        let path = checked.discovery("no read is older than what was told before it began");
        assert!(path.is_some(), "{flaw:?} was not found: {report}");
        tell(&format!("{report}  {:?}\n", path.map(stateright::Path::into_actions)));
    }
}
