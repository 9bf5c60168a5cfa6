//! The conformance suite on every backend of this crate.

use kvstore_conformance::{EAGER, NEED_KEEPING, conclude, engine, suite, unproven_of_stores};

use crate::fixtures::{Embedded, EngineKind, EngineOf, Memory};

#[test]
fn memory_conforms() {
    let report = suite(&|| Memory::fixture(None));
    assert_eq!(unproven_of_stores(&report), NEED_KEEPING, "clauses that no passed case cites");
}

#[test]
fn memory_conforms_while_it_reclaims_eagerly() {
    suite(&|| Memory::fixture(EAGER));
}

#[test]
fn embedded_conforms() {
    let report = suite(&|| Embedded::fixture(None));
    assert_eq!(
        unproven_of_stores(&report),
        Vec::<&str>::new(),
        "clauses that no passed case cites"
    );
    let skipped: Vec<_> = report.skipped().collect();
    assert!(
        skipped.iter().all(|(_, why)| *why == "one node owns the data"),
        "the embedded store skips only what needs two nodes: {skipped:?}"
    );
}

#[test]
fn embedded_conforms_while_it_reclaims_eagerly() {
    suite(&|| Embedded::fixture(EAGER));
}

#[test]
fn the_memory_engine_conforms() {
    let report = conclude(engine::run_all(&|| EngineOf::fixture(EngineKind::Memory)));
    // It has no files to make a checkpoint of (E3).
    for clause in ["E1", "E2"] {
        assert!(!report.unproven().contains(&clause), "{clause} is proven");
    }
}

#[test]
fn the_rocks_engine_conforms() {
    let report = conclude(engine::run_all(&|| EngineOf::fixture(EngineKind::Rocks)));
    assert_eq!(report.counts().2, 0, "skipped cases: the rocks engine can run all");
}
