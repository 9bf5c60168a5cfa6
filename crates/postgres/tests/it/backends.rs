//! The conformance suite on every backend of this crate.

use kvstore_conformance::{PERSISTENCE_CLAUSES, run_suite, unproven_store_clauses};

use crate::{
    cache::conforms::CachedMemory,
    postgres::{Postgres, is_external},
};

/// What PostgreSQL's own tools are for: copies and changes.
const UNSUPPORTED_CLAUSES: [&str; 2] = ["C26", "C30"];

#[test]
fn memory_behind_a_cache_conforms() {
    let report = run_suite(&CachedMemory::fixture);
    assert_eq!(
        unproven_store_clauses(&report),
        PERSISTENCE_CLAUSES,
        "clauses that no passed case cites"
    );
}

#[test]
fn postgres_conforms() {
    let report = run_suite(&Postgres::fixture);
    assert_eq!(
        unproven_store_clauses(&report),
        UNSUPPORTED_CLAUSES,
        "clauses that no passed case cites"
    );
    if !is_external() {
        assert_eq!(report.weaker().len(), 2, "cases in a weaker form: {:?}", report.weaker());
    }
    let skipped: Vec<_> = report.skipped().collect();
    assert!(
        skipped.iter().all(|(_, reason)| [
            "the store makes no checkpoints",
            "the store keeps no changes"
        ]
        .contains(reason)),
        "skipped cases: {skipped:?}"
    );
}

#[test]
fn postgres_behind_a_cache_conforms() {
    let report = run_suite(&Postgres::cached);
    assert_eq!(
        unproven_store_clauses(&report),
        UNSUPPORTED_CLAUSES,
        "clauses that no passed case cites"
    );
}

#[test]
fn postgres_conforms_through_pooler_that_survives_cancellations() {
    // Cases that end cancel what their stores work on. PgBouncer 1.18 ended within seconds where whoever cancelled was gone first.
    let report = run_suite(&Postgres::pooled);
    assert_eq!(
        unproven_store_clauses(&report),
        UNSUPPORTED_CLAUSES,
        "clauses that no passed case cites"
    );
}

#[test]
fn distributed_postgres_conforms_with_eager_reclamation() {
    let report = run_suite(&Postgres::distributed);
    assert!(report.weaker().len() > 2, "cases in a weaker form: {:?}", report.weaker());
    assert_eq!(
        unproven_store_clauses(&report),
        UNSUPPORTED_CLAUSES,
        "clauses that no passed case cites"
    );
}
