//! Tests network latency, slow syncs and `--election-timeout-ms`.

use crate::support::{
    cluster_nodes::{ALL, TestCluster},
    running::{eventually, expect_exit, kvstore, run, text},
};

#[test]
fn slow_disk_is_reported_but_causes_no_leader_change() {
    let harness = TestCluster::stopped(Some(3_000)).start_cluster(&[]);
    let [leader, first, second] = harness.roles();
    let term = harness.term(leader);
    harness.slow_syncs(leader, 1_700);
    [first, second].into_iter().for_each(|follower| harness.slow_syncs(follower, 400));
    (0..16).for_each(|_| harness.put(first, "k"));
    assert_eq!(harness.term(first), term, "{}", harness.server(leader).log());
    assert_eq!(harness.metric(first, "kvstore_cluster_term"), Some(term as f64));
    assert!(
        harness.status_of(leader, first).contains("--election-timeout-ms (currently 3000)"),
        "{}",
        harness.status(first)
    );
    assert!(!harness.status_of(first, first).contains("disk"), "{}", harness.status(first));
}

#[test]
fn reads_and_writes_succeed_with_a_round_trip_time_of_150_ms() {
    let harness = TestCluster::with_three_nodes();
    harness.set_round_trip(150);
    for node in ALL.into_iter().cycle().take(9) {
        assert_eq!(harness.request(node, "GET", "first"), 200, "{}", harness.status(node));
        harness.put(node, "k");
    }
}

#[test]
fn nodes_with_slow_disks_elect_a_leader_with_a_raised_timeout() {
    let mut harness = TestCluster::with_three_nodes();
    ALL.into_iter().for_each(|node| harness.kill(node));
    harness.set_election_timeout(Some(2_400));
    for node in ALL {
        harness.slow_syncs(node, 1_200);
    }
    ALL.into_iter().for_each(|node| harness.start(node));
    harness.put(0, "k");
}

fn wait_for_diagnosis(harness: &TestCluster, measurement: &str) {
    let reports_cause = |text: String| {
        text.contains(measurement) && text.contains("--election-timeout-ms (currently 200)")
    };
    eventually("health and status report the cause", || {
        ALL.into_iter()
            .any(|node| reports_cause(harness.health(node)) && reports_cause(harness.status(node)))
    });
}

#[test]
fn failing_elections_are_explained_by_the_sync_time() {
    let mut harness = TestCluster::with_three_nodes();
    ALL.into_iter().for_each(|node| harness.kill(node));
    harness.set_election_timeout(Some(200));
    ALL.into_iter().for_each(|node| harness.slow_syncs(node, 500));
    ALL.into_iter().for_each(|node| harness.start(node));
    wait_for_diagnosis(&harness, "the sync time of the log is");
}

#[test]
fn failing_elections_are_explained_by_the_round_trip_time() {
    let mut harness = TestCluster::with_three_nodes();
    ALL.into_iter().for_each(|node| harness.kill(node));
    harness.set_election_timeout(Some(200));
    harness.set_round_trip(240);
    ALL.into_iter().for_each(|node| harness.start(node));
    wait_for_diagnosis(&harness, "the round-trip time to another node is");
}

#[test]
fn an_election_timeout_out_of_range_is_rejected() {
    for value in ["0", "99", "60001"] {
        let output = run(kvstore(&["config", "--election-timeout-ms", value]), b"");
        expect_exit(&output, 2);
        assert!(text(&output.stderr).contains("from 100 to 60000"), "{}", text(&output.stderr));
    }
}
