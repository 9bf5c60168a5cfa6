//! Runs the conformance suite on every backend in this crate.

use kvstore_conformance::{
    EAGER_RECLAIM_INTERVAL, PERSISTENCE_CLAUSES, assert_passed, engine, run_large_cases, run_suite,
    unproven_store_clauses,
};

use crate::fixtures::{EmbeddedFixture, EngineKind, MemoryFixture, TestEngineFixture};

#[test]
fn memory_conforms() {
    let report = run_suite(&|| MemoryFixture::fixture(None));
    assert_eq!(
        unproven_store_clauses(&report),
        PERSISTENCE_CLAUSES,
        "clauses not covered by any passing case"
    );
}

#[test]
fn memory_conforms_while_it_reclaims_eagerly() {
    run_suite(&|| MemoryFixture::fixture(EAGER_RECLAIM_INTERVAL));
}

#[test]
fn embedded_conforms() {
    let report = run_suite(&|| EmbeddedFixture::fixture(None));
    assert_eq!(
        unproven_store_clauses(&report),
        Vec::<&str>::new(),
        "clauses not covered by any passing case"
    );
    let skipped: Vec<_> = report.skipped().collect();
    assert!(
        skipped.iter().all(|(_, why)| *why == "a second node cannot share the data"),
        "the embedded store may skip only cases that need two nodes: {skipped:?}"
    );
}

#[test]
fn embedded_conforms_while_it_reclaims_eagerly() {
    run_suite(&|| EmbeddedFixture::fixture(EAGER_RECLAIM_INTERVAL));
}

#[test]
fn the_memory_engine_conforms() {
    let report =
        assert_passed(engine::run_all(&|| TestEngineFixture::fixture(EngineKind::InMemory)));
    // Clause E3 does not apply, because the memory engine has no files to checkpoint.
    for clause in ["E1", "E2"] {
        assert!(!report.unproven().contains(&clause), "{clause} should be covered");
    }
}

#[test]
fn the_rocks_engine_conforms() {
    let report = assert_passed(engine::run_all(&|| TestEngineFixture::fixture(EngineKind::Rocks)));
    assert_eq!(report.counts().2, 0, "the RocksDB engine should skip no cases");
}

#[test]
fn memory_conforms_at_the_scan_limits() {
    run_large_cases(&|| MemoryFixture::fixture(None));
}

#[test]
fn embedded_conforms_at_the_scan_limits() {
    run_large_cases(&|| EmbeddedFixture::fixture(None));
}
