//! Runs the conformance suite against a cluster.

use kvstore_conformance::{run_large_cases, run_suite, unproven_store_clauses};

use crate::cluster::ClusterFixture;

#[test]
fn a_cluster_conforms_through_any_node() {
    let report = run_suite(&|| ClusterFixture::fixture(None));
    assert_eq!(
        unproven_store_clauses(&report),
        Vec::<&str>::new(),
        "these contract clauses are not covered by any passing test case"
    );
}

#[test]
fn a_cluster_conforms_at_the_scan_limits() {
    run_large_cases(&|| ClusterFixture::fixture(None));
}
