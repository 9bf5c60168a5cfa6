//! The conformance suite on every backend of this crate.

use kvstore_conformance::{NEED_KEEPING, suite, unproven_of_stores};

use crate::{
    cache::conforms::CachedMemory,
    postgres::{Postgres, is_given},
};

/// What PostgreSQL's own tools are for: copies and changes.
const FOR_POSTGRES: [&str; 2] = ["C26", "C30"];

#[test]
fn memory_behind_a_cache_conforms() {
    let report = suite(&CachedMemory::fixture);
    assert_eq!(unproven_of_stores(&report), NEED_KEEPING, "clauses that no passed case cites");
}

#[test]
fn postgres_conforms() {
    let report = suite(&Postgres::fixture);
    assert_eq!(unproven_of_stores(&report), FOR_POSTGRES, "clauses that no passed case cites");
    if !is_given() {
        assert_eq!(report.weaker().len(), 2, "cases in a weaker form: {:?}", report.weaker());
    }
    let skipped: Vec<_> = report.skipped().collect();
    assert!(
        skipped.iter().all(|(_, why)| [
            "the store makes no checkpoints",
            "the store keeps no changes"
        ]
        .contains(why)),
        "skipped cases: {skipped:?}"
    );
}

#[test]
fn postgres_behind_a_cache_conforms() {
    let report = suite(&Postgres::cached);
    assert_eq!(unproven_of_stores(&report), FOR_POSTGRES, "clauses that no passed case cites");
}

#[test]
fn postgres_conforms_through_a_pooler_which_outlives_what_is_cancelled() {
    // Cases that end cancel what their stores work on. PgBouncer 1.18 ended within seconds where whoever cancelled was gone first.
    let report = suite(&Postgres::pooled);
    assert_eq!(unproven_of_stores(&report), FOR_POSTGRES, "clauses that no passed case cites");
}

#[test]
fn postgres_without_a_common_snapshot_conforms_while_it_reclaims_eagerly() {
    let report = suite(&Postgres::distributed);
    assert!(report.weaker().len() > 2, "cases in a weaker form: {:?}", report.weaker());
    assert_eq!(unproven_of_stores(&report), FOR_POSTGRES, "clauses that no passed case cites");
}
