//! The cluster clock with wrong system clocks and stalled commits.

use std::time::Duration;

use super::rig::{ALL, Rig};
use crate::{
    cluster::{stalls::put, status::wait_until_sound},
    support::running::{eventually, expect_exit},
};

const WRONG_CLOCK: &str = "the clock of this machine differs";

#[test]
fn a_leader_whose_clock_jumps_ahead_releases_no_lock_and_is_named() {
    let rig = Rig::three();
    let [leader, follower, _] = rig.roles();
    rig.succeed(follower, &["put", "lock", "A", "--ttl", "300"]);
    rig.shift_clock(leader, 600);
    eventually("the wrong clock is named", || {
        assert!(rig.has(follower, "lock"), "the lock was released early");
        rig.status_of(leader, follower).contains(WRONG_CLOCK)
    });
    assert_eq!(rig.status(follower).matches(WRONG_CLOCK).count(), 1);
    expect_exit(&rig.at(follower).client(&["cluster", "status", "--check"], b""), 1);
    rig.shift_clock(leader, 0);
    wait_until_sound(rig.at(follower));
    assert!(rig.has(follower, "lock"));
}

/// Stores a key for 30 minutes and kills all nodes. Nodes 1 and 2 find that an hour has passed, and node 0 keeps the old time.
fn after_a_power_cut() -> Rig {
    let mut rig = Rig::three();
    rig.succeed(0, &["put", "session", "v", "--ttl", "1800"]);
    assert!(ALL.into_iter().all(|node| rig.has(node, "session")));
    ALL.into_iter().for_each(|node| rig.kill(node));
    [1, 2].into_iter().for_each(|node| rig.shift_clock(node, 3_600));
    rig
}

#[test]
fn a_leader_with_a_stale_clock_revives_nothing() {
    let mut rig = after_a_power_cut();
    rig.start(1);
    rig.start(2);
    assert!(!rig.has(1, "session"));
    rig.start(0);
    eventually("the stale clock is named", || rig.status_of(0, 1).contains(WRONG_CLOCK));
    rig.succeed(1, &["cluster", "lead", &rig.url(0)]);
    // The lease gives the new leader's clock time to act.
    rig.succeed(0, &["put", "lease", "v", "--ttl", "3"]);
    eventually("the lease expires", || {
        assert!(!rig.has(0, "session"), "an expired key was revived");
        !rig.has(0, "lease")
    });
}

#[test]
fn the_cluster_clock_converges_once_a_majority_of_clocks_is_correct() {
    let mut rig = after_a_power_cut();
    rig.start(0);
    rig.start(1);
    assert!(rig.has(1, "session"), "one of two clocks must not expire a key");
    rig.start(2);
    eventually("the key expires", || !rig.has(1, "session"));
    rig.shift_clock(0, 3_600);
    wait_until_sound(rig.at(0));
    for node in ALL {
        eventually("the clock is right", || {
            rig.metric(node, "kvstore_clock_ahead_seconds").is_some_and(|ahead| ahead.abs() < 5.0)
        });
    }
}

#[test]
fn time_passes_while_a_commit_is_stuck() {
    let mut rig = Rig::three();
    let [leader, first, second] = rig.roles();
    rig.succeed(leader, &["put", "lease", "v", "--ttl", "6"]);
    ALL.into_iter().for_each(|node| rig.stall_syncs(node));
    assert!(!put(&rig.nodes.address(leader), "stuck", b"v", Duration::from_millis(200)));
    let stalled_for = |node| rig.metric(node, "kvstore_cluster_sync_delay_seconds").unwrap_or(0.0);
    eventually("the stall outlasts the lease", || {
        ALL.into_iter().any(|node| stalled_for(node) > 7.0)
    });
    rig.kill(leader);
    [first, second].into_iter().for_each(|node| rig.restore_syncs(node));
    assert!(!rig.has(first, "lease"));
}
