//! Runs the conformance suite against a cluster.

use kvstore_conformance::{suite, unproven_of_stores};

use crate::cluster::ClusterOf;

#[test]
fn a_cluster_conforms_through_any_node() {
    let report = suite(&|| ClusterOf::fixture(None));
    assert_eq!(
        unproven_of_stores(&report),
        Vec::<&str>::new(),
        "clauses that no passed case cites"
    );
}
