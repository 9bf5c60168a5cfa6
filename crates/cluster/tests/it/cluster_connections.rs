//! Tests for peer connections with closed ports, changed addresses, large messages, and rotation of
//! the cluster secret.

use std::sync::Arc;

use crate::{
    cluster::put,
    cluster_harness::{ClusterHarness, NodeOptions, url},
    valve::{Valve, ValveFlow},
};

/// The leader must send entries over the connections that this node dialed. Otherwise every read on
/// the node would fail.
#[tokio::test(flavor = "multi_thread")]
async fn undialable_node_serves_over_its_outgoing_connections() {
    let mut harness = ClusterHarness::with_three_nodes().await;
    let follower = (harness.leader().await + 1) % 3;
    harness.stop(follower).await;
    harness.write((follower + 1) % 3, "meanwhile", "2").await;
    harness.start_with(follower, |launch| launch.url = "http://elsewhere".into()).await;
    assert_eq!(harness.read(follower, "meanwhile").await.as_deref(), Some("2"));
    harness.write(follower, "own", "3").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_all_moved_find_each_other_through_node_list() {
    let mut harness = ClusterHarness::with_three_nodes().await;
    for node in 0..3 {
        harness.stop(node).await;
    }
    for node in 0..3 {
        let moved = |node| format!("{}:81", url(node));
        harness
            .start_with(node, |launch| {
                (launch.url, launch.membership.nodes) = (moved(node), (0..3).map(moved).collect())
            })
            .await;
    }
    for node in 0..3 {
        assert_eq!(harness.read(node, "first").await.as_deref(), Some("1"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_serves_throughout_secret_rotation() {
    let mut harness = ClusterHarness::with_three_nodes().await;
    for (secret, secondary_secret) in [
        ("of all three", Some("the new one")),
        ("the new one", Some("of all three")),
        ("the new one", None),
    ] {
        for node in 0..3 {
            harness.stop(node).await;
            harness
                .start_with(node, |launch| {
                    (launch.membership.secret, launch.membership.secondary_secret) =
                        (secret.into(), secondary_secret.map(Into::into))
                })
                .await;
            harness.write(node, "secret", secret).await;
            assert_eq!(harness.read(node, "secret").await.as_deref(), Some(secret));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn small_forwarded_writes_pass_a_large_one_on_a_slow_network() {
    let mut harness = ClusterHarness::with_three_nodes().await;
    let follower = (harness.leader().await + 1) % 3;
    let valve = Valve::new(ValveFlow::SlowAfter(128 << 10));
    harness.stop(follower).await;
    let slow_down = |launch: &mut NodeOptions| {
        launch.membership.connect = valve.wrap(&launch.membership.connect, |_| true);
    };
    harness.start_with(follower, slow_down).await;
    harness.write(follower, "small", "first").await;
    let node = Arc::clone(harness.node(follower));
    let large = tokio::spawn(async move { node.write(put("large", &"x".repeat(4 << 20))).await });
    for number in 0..20 {
        harness.write(follower, "small", &number.to_string()).await;
    }
    assert!(!large.is_finished(), "the small writes should not wait for the large one");
    valve.set(ValveFlow::Open);
    large.await.expect("no panic").expect("the large write should succeed");
}
