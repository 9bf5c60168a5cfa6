//! Runs the conformance suite against every backend of this crate.

use kvstore_conformance::{
    PERSISTENCE_CLAUSES, run_large_cases, run_sample, run_suite, unproven_store_clauses,
};
use kvstore_postgres::Routing;

use crate::{
    cache::conformance::CachedMemory,
    postgres::{PostgresFixture, is_external},
};

/// The store has no checkpoints (C26), because backups are made with PostgreSQL's own tools.
const UNSUPPORTED_CLAUSES: [&str; 1] = ["C26"];
/// A distributed table has no change feed either.
const UNSUPPORTED_WHEN_DISTRIBUTED: [&str; 2] = ["C26", "C30"];

#[test]
fn memory_behind_a_cache_conforms() {
    let report = run_suite(&CachedMemory::fixture);
    assert_eq!(
        unproven_store_clauses(&report),
        PERSISTENCE_CLAUSES,
        "clauses that no passing case covers"
    );
}

#[test]
fn postgres_conforms() {
    let report = run_suite(&PostgresFixture::fixture);
    let unproven = unproven_store_clauses(&report);
    assert!(
        unproven == UNSUPPORTED_CLAUSES
            || (is_external() && unproven == UNSUPPORTED_WHEN_DISTRIBUTED),
        "clauses that no passing case covers: {unproven:?}"
    );
    if !is_external() {
        assert_eq!(
            report.weaker().len(),
            2,
            "cases that ran with weaker guarantees: {:?}",
            report.weaker()
        );
    }
    let skipped: Vec<_> = report.skipped().collect();
    assert!(
        skipped.iter().all(|(_, reason)| [
            "the store does not support checkpoints",
            "the store has no change feed"
        ]
        .contains(reason)),
        "skipped cases: {skipped:?}"
    );
}

#[test]
fn sample_of_the_suite_passes_behind_a_cache() {
    run_sample(&PostgresFixture::cached);
}

#[test]
fn sample_of_the_suite_passes_through_a_pooler_and_on_a_distributed_table() {
    run_sample(&PostgresFixture::pooled);
    run_sample(&PostgresFixture::distributed);
}

#[test]
fn postgres_behind_a_cache_conforms() {
    let report = run_suite(&PostgresFixture::cached);
    assert_eq!(
        unproven_store_clauses(&report),
        UNSUPPORTED_CLAUSES,
        "clauses that no passing case covers"
    );
}

#[test]
fn postgres_conforms_through_pooler_that_survives_cancellations() {
    // At the end of each case, the store abandons its running statements. Canceling all of them
    // would crash PgBouncer 1.18.
    let report = run_suite(&PostgresFixture::pooled);
    assert_eq!(
        unproven_store_clauses(&report),
        UNSUPPORTED_CLAUSES,
        "clauses that no passing case covers"
    );
}

#[test]
fn distributed_postgres_conforms_with_eager_reclamation() {
    let report = run_suite(&PostgresFixture::distributed);
    assert!(
        report.weaker().len() > 2,
        "cases that ran with weaker guarantees: {:?}",
        report.weaker()
    );
    assert_eq!(
        unproven_store_clauses(&report),
        UNSUPPORTED_WHEN_DISTRIBUTED,
        "clauses that no passing case covers"
    );
}

#[test]
fn postgres_conforms_at_the_scan_limits() {
    run_large_cases(&PostgresFixture::fixture);
}

#[test]
#[ignore = "needs Citus"]
fn coordinator_conforms_on_citus() {
    let report = run_suite(&|| PostgresFixture::on_citus(Routing::Coordinator));
    assert_eq!(unproven_store_clauses(&report), UNSUPPORTED_WHEN_DISTRIBUTED);
}

#[test]
#[ignore = "needs Citus"]
fn routing_to_workers_conforms_on_citus() {
    let report = run_suite(&|| PostgresFixture::on_citus(Routing::Workers));
    assert_eq!(unproven_store_clauses(&report), ["C26", "C30", "C36"]);
}
