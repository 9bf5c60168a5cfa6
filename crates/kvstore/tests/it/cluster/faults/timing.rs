//! Network latency, slow syncs and `--election-timeout-ms`.

use super::rig::{ALL, Rig};
use crate::support::running::{eventually, expect_exit, kvstore, run, text};

#[test]
fn a_slow_disk_is_reported_but_does_not_move_the_leader() {
    let rig = Rig::stopped(Some(3_000)).started(&[]);
    let [leader, first, second] = rig.roles();
    rig.slow_syncs(leader, 1_200);
    [first, second].into_iter().for_each(|follower| rig.slow_syncs(follower, 400));
    let term = rig.metric(first, "kvstore_cluster_term");
    (0..16).for_each(|_| rig.put(first, "k"));
    assert_eq!(rig.metric(first, "kvstore_cluster_term"), term, "{}", rig.at(leader).said());
    assert!(
        rig.status_of(leader, first).contains("a sync of the log takes"),
        "{}",
        rig.status(first)
    );
}

#[test]
fn reads_and_writes_succeed_with_a_round_trip_time_of_150_ms() {
    let rig = Rig::three();
    rig.set_round_trip(150);
    for node in ALL.into_iter().cycle().take(9) {
        assert_eq!(rig.request(node, "GET", "first"), 200, "{}", rig.status(node));
        rig.put(node, "k");
    }
}

#[test]
fn nodes_with_slow_disks_elect_a_leader_with_a_raised_timeout() {
    let mut rig = Rig::three();
    ALL.into_iter().for_each(|node| rig.kill(node));
    rig.election_timeout_ms = Some(2_400);
    for node in ALL {
        rig.slow_syncs(node, 1_200);
    }
    ALL.into_iter().for_each(|node| rig.start(node));
    rig.put(0, "k");
}

fn wait_for_diagnosis(rig: &Rig, measurement: &str) {
    let names_the_cause = |text: String| {
        text.contains(measurement) && text.contains("--election-timeout-ms (now 200)")
    };
    eventually("health and status name the cause", || {
        ALL.into_iter()
            .any(|node| names_the_cause(rig.health(node)) && names_the_cause(rig.status(node)))
    });
}

#[test]
fn failing_elections_are_explained_by_the_sync_time() {
    let mut rig = Rig::three();
    ALL.into_iter().for_each(|node| rig.kill(node));
    rig.election_timeout_ms = Some(200);
    ALL.into_iter().for_each(|node| rig.slow_syncs(node, 500));
    ALL.into_iter().for_each(|node| rig.start(node));
    wait_for_diagnosis(&rig, "the sync time of the log is");
}

#[test]
fn failing_elections_are_explained_by_the_round_trip_time() {
    let mut rig = Rig::three();
    ALL.into_iter().for_each(|node| rig.kill(node));
    rig.election_timeout_ms = Some(200);
    rig.set_round_trip(240);
    ALL.into_iter().for_each(|node| rig.start(node));
    wait_for_diagnosis(&rig, "the round-trip time to another node is");
}

#[test]
fn an_election_timeout_out_of_range_is_rejected() {
    for value in ["0", "99", "60001"] {
        let output = run(kvstore(&["config", "--election-timeout-ms", value]), b"");
        expect_exit(&output, 2);
        assert!(text(&output.stderr).contains("from 100 to 60000"), "{}", text(&output.stderr));
    }
}
