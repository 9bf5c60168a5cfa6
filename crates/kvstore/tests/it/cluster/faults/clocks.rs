//! Tests the cluster clock when system clocks are wrong or commits stall.

use std::time::Duration;

use crate::{
    cluster::status::wait_until_healthy,
    support::{
        cluster_nodes::{ALL, TestCluster},
        running::{eventually, expect_exit, put},
    },
};

const WRONG_CLOCK: &str = "the clock of this machine differs";

#[test]
fn leader_clock_jump_is_reported_and_releases_no_lock() {
    let harness = TestCluster::with_three_nodes();
    let [leader, follower, _] = harness.roles();
    harness.run_until_success(follower, &["put", "lock", "A", "--ttl", "300"]);
    harness.node(leader).faults.shift_clock(600);
    eventually("the wrong clock is reported", || {
        assert!(harness.has_key(follower, "lock"), "the lock was released early");
        harness.status_of(leader, follower).contains(WRONG_CLOCK)
    });
    assert_eq!(harness.status(follower).matches(WRONG_CLOCK).count(), 1);
    expect_exit(&harness.server(follower).client(&["cluster", "status", "--check"], b""), 1);
    harness.node(leader).faults.shift_clock(0);
    wait_until_healthy(harness.server(follower));
    assert!(harness.has_key(follower, "lock"));
}

/// Stores a key with a TTL of 30 minutes and kills all nodes. The clocks of nodes 1 and 2 then
/// advance by an hour, while node 0 keeps the old time.
fn after_a_power_cut() -> TestCluster {
    let mut harness = TestCluster::with_three_nodes();
    harness.run_until_success(0, &["put", "session", "v", "--ttl", "1800"]);
    assert!(ALL.into_iter().all(|node| harness.has_key(node, "session")));
    ALL.into_iter().for_each(|node| harness.kill(node));
    [1, 2].into_iter().for_each(|node| harness.node(node).faults.shift_clock(3_600));
    harness
}

#[test]
fn leader_with_a_stale_clock_does_not_revive_expired_keys() {
    let mut harness = after_a_power_cut();
    harness.start(1);
    harness.start(2);
    assert!(!harness.has_key(1, "session"));
    harness.start(0);
    eventually("the stale clock is reported", || harness.status_of(0, 1).contains(WRONG_CLOCK));
    harness.run_until_success(1, &["cluster", "lead", &harness.url(0)]);
    // Waiting for this lease to expire gives the new leader's clock enough time to take effect.
    harness.run_until_success(0, &["put", "lease", "v", "--ttl", "3"]);
    eventually("the lease expires", || {
        assert!(!harness.has_key(0, "session"), "an expired key was revived");
        !harness.has_key(0, "lease")
    });
}

#[test]
fn the_cluster_clock_converges_once_a_majority_of_clocks_is_correct() {
    let mut harness = after_a_power_cut();
    harness.start(0);
    harness.start(1);
    assert!(
        harness.has_key(1, "session"),
        "the key must not expire while only one of the two running nodes has the later time"
    );
    harness.start(2);
    eventually("the key expires", || !harness.has_key(1, "session"));
    harness.node(0).faults.shift_clock(3_600);
    wait_until_healthy(harness.server(0));
    for node in ALL {
        eventually("the cluster clock is correct", || {
            harness
                .metric(node, "kvstore_clock_ahead_seconds")
                .is_some_and(|ahead| ahead.abs() < 5.0)
        });
    }
}

#[test]
fn cluster_clock_advances_while_a_commit_is_stalled() {
    let mut harness = TestCluster::with_three_nodes();
    let [leader, first, second] = harness.roles();
    harness.run_until_success(leader, &["put", "lease", "v", "--ttl", "6"]);
    ALL.into_iter().for_each(|node| harness.node(node).faults.break_disk("stall"));
    assert!(!put(&harness.address(leader), "stuck", b"v", Duration::from_millis(200)));
    let stalled_for =
        |node| harness.metric(node, "kvstore_cluster_sync_delay_seconds").unwrap_or(0.0);
    eventually("the stall outlasts the lease", || {
        ALL.into_iter().any(|node| stalled_for(node) > 7.0)
    });
    harness.kill(leader);
    [first, second].into_iter().for_each(|node| harness.node(node).faults.heal_disk());
    assert!(!harness.has_key(first, "lease"));
}
