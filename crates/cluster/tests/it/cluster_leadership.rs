//! Tests that leadership moves to a node that can write and is reachable, or to the node that an
//! operator chooses. Also tests the health status that nodes report in these situations.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use kvstore_storage::{MembershipChange, RejectionReason, StoreError, StoreState};
use kvstore_testkit::until;
use kvstore_types::{
    Consistency, IdempotencyKey, Item, Key, Mutation, Outcome, Projection, WriteBatch,
};

use crate::{
    cluster::put,
    cluster_harness::{ClusterHarness, NodeOptions, url},
    frames::{Frame, TRANSFER_LEADER, WRITE, filter_frames},
};

fn without_disk_space(launch: &mut NodeOptions) {
    launch.config.min_free_space_bytes = u64::MAX;
}

/// Starts a three-node cluster whose initial leader is configured by `configure`. Returns the
/// harness and the index of that leader.
async fn cluster_with_initial_leader(
    configure: impl Fn(&mut NodeOptions),
) -> (ClusterHarness, usize) {
    let mut harness = ClusterHarness::with_three_nodes().await;
    let node = harness.leader().await;
    let [behind, other] = [(node + 1) % 3, (node + 2) % 3];
    harness.stop(behind).await;
    harness.write(node, "later", "2").await;
    harness.stop(other).await;
    harness.stop(node).await;
    // This node has the only log that can win an election.
    harness.start_with(node, configure).await;
    harness.start(behind).await;
    assert_eq!(harness.read(behind, "later").await.as_deref(), Some("2"));
    harness.start(other).await;
    (harness, node)
}

/// Existing peer connections outlive the certificate, so they cannot reveal that the leader is
/// unable to accept new connections.
#[tokio::test(flavor = "multi_thread")]
async fn leader_with_expired_certificate_reports_it_and_steps_down() {
    let expired = |launch: &mut NodeOptions| {
        launch.membership.listener_problem = Some(Arc::new(|| Some("it has expired".to_owned())))
    };
    let (harness, node) = cluster_with_initial_leader(expired).await;
    until("another node is the leader and reports the cause", async || {
        let leader = harness.leader().await;
        let problem = harness
            .cluster(leader)
            .nodes
            .into_iter()
            .find(|member| member.id == harness.id(node))
            .and_then(|member| member.problem);
        leader != node && problem.is_some_and(|problem| problem.contains("it has expired"))
    })
    .await;
}

/// If the node with the full disk remained the leader, every write to the cluster would fail with 507.
#[tokio::test(flavor = "multi_thread")]
async fn leader_with_full_disk_transfers_leadership() {
    let (harness, full) = cluster_with_initial_leader(without_disk_space).await;
    for node in 0..3 {
        harness.write(node, "again", "3").await;
    }
    assert_ne!(harness.leader().await, full);
    let other = (full + 1) % 3;
    until("the other nodes report the full disk", async || {
        let cluster = harness.cluster(other);
        let member =
            cluster.nodes.iter().find(|node| node.id == harness.id(full)).expect("a member");
        member.state == Some(StoreState::DiskFull)
            && member.problem.as_ref().is_some_and(|problem| problem.contains("free disk space"))
    })
    .await;
    assert_eq!(harness.cluster(other).failure_tolerance(), 0);
    let error = harness
        .member(other)
        .change_members(MembershipChange::TransferLeadership { id: harness.id(full) })
        .await
        .expect_err("the node has no disk space");
    assert!(error.to_string().contains("not eligible to become the leader"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_with_all_disks_full_has_leader_and_accepts_deletes() {
    let mut harness = ClusterHarness::with_three_nodes().await;
    for node in 0..3 {
        harness.stop(node).await;
    }
    for node in 0..3 {
        harness.start_with(node, without_disk_space).await;
    }
    until("a put is rejected for lack of disk space", async || {
        harness
            .node(0)
            .write(put("k", "v"))
            .await
            .expect_err("no node has disk space")
            .rejection_reason()
            == Some(RejectionReason::DiskFull)
    })
    .await;
    let item = Item {
        key: Key::new("first").expect("a key"),
        mutation: Mutation::Delete,
        condition: None,
    };
    let delete = Arc::new(WriteBatch::one(item, None));
    until("a delete is accepted", async || {
        matches!(harness.node(1).write(Arc::clone(&delete)).await, Ok(Outcome::Applied(_)))
    })
    .await;
    assert_eq!(harness.read(2, "first").await, None);
}

/// A leader behind a closed port can still reach the other nodes, but they cannot forward requests
/// to it.
#[tokio::test(flavor = "multi_thread")]
async fn leader_behind_closed_port_steps_down_and_reports_why() {
    let (harness, closed) =
        cluster_with_initial_leader(|launch| launch.url = "http://closed".into()).await;
    until("another node is the leader", async || harness.leader().await != closed).await;
    for node in 0..3 {
        harness.write(node, "again", "3").await;
    }
    let expected = format!("cannot connect to this node at {}", url(closed));
    until("the node reports the cause", async || {
        harness.node(closed).status().problem.is_some_and(|problem| problem.contains(&expected))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_can_transfer_leadership_through_any_node() {
    let mut harness = ClusterHarness::with_three_nodes().await;
    for (asked, chosen) in [(0, 1), (0, 2), (2, 0), (0, 0)] {
        let transfer = || {
            harness
                .member(asked)
                .change_members(MembershipChange::TransferLeadership { id: harness.id(chosen) })
        };
        until("the chosen node is the leader", async || {
            transfer().await.is_ok() && harness.leader().await == chosen
        })
        .await;
    }
    let stopped = harness.id(1);
    harness.stop(1).await;
    for (id, reason) in
        [(stopped, "is not responding"), (7, "there is no voter with ID 0000000000000007")]
    {
        let error = harness
            .member(0)
            .change_members(MembershipChange::TransferLeadership { id })
            .await
            .expect_err("the node cannot become the leader");
        assert!(
            matches!(&error, StoreError::Membership(message) if message.contains(reason)),
            "{error}"
        );
    }
}

/// The survivor must not claim to be the leader or blame its rejections on overload.
#[tokio::test(flavor = "multi_thread")]
async fn node_without_quorum_is_not_ready_and_reports_why() {
    let mut harness = ClusterHarness::with_three_nodes().await;
    let survivor = harness.leader().await;
    until("the cluster tolerates one failure", async || {
        harness.cluster(survivor).failure_tolerance() == 1
    })
    .await;
    harness.stop((survivor + 1) % 3).await;
    harness.stop((survivor + 2) % 3).await;
    until("the survivor is not ready", async || {
        harness.node(survivor).status().state == StoreState::Unreachable
            && !harness.cluster(survivor).has_majority()
    })
    .await;
    let cluster = harness.cluster(survivor);
    assert!(
        cluster.leader().is_none()
            && cluster.problem().is_some_and(|problem| problem.contains("majority")),
        "{cluster:?}"
    );
    let key = Key::new("first").expect("a key");
    let read = harness
        .node(survivor)
        .read(&key, Projection::Full, Consistency::Linearizable)
        .await
        .expect_err("no majority");
    let write = harness.node(survivor).write(put("k", "v")).await.expect_err("no majority");
    for error in [read, write] {
        assert!(
            matches!(
                error.rejection_reason(),
                Some(RejectionReason::NoMajority | RejectionReason::NoLeader)
            ),
            "{error}"
        );
    }
    assert!(
        harness
            .node(survivor)
            .read(&key, Projection::Full, Consistency::Stale)
            .await
            .expect("a stale read")
            .is_some()
    );
}

/// Lag must exclude in-flight entries. Otherwise healthy nodes would almost always appear to be
/// behind under load.
#[tokio::test(flavor = "multi_thread")]
async fn healthy_nodes_report_no_lag_under_load() {
    let harness = ClusterHarness::with_three_nodes().await;
    let mut in_a_row = 0;
    until("no node is behind in 50 consecutive checks", async || {
        harness.write(0, "k", "v").await;
        let is_caught_up = (0..3)
            .all(|node| harness.cluster(node).nodes.iter().all(|member| member.lag == Some(0)));
        in_a_row = if is_caught_up { in_a_row + 1 } else { 0 };
        in_a_row == 50
    })
    .await;
}

/// The old leader rejects writes from the start of a transfer, so the cluster must not wait for the
/// transfer forever.
#[tokio::test(flavor = "multi_thread")]
async fn cluster_accepts_writes_after_a_transfer_that_never_arrives() {
    let mut harness = ClusterHarness::empty();
    let has_dropped = Arc::new(AtomicBool::new(false));
    for node in 0..3 {
        let has_dropped = Arc::clone(&has_dropped);
        let passes = move |frame| {
            let is_transfer =
                matches!(frame, Frame::Sent(TRANSFER_LEADER) | Frame::Received(TRANSFER_LEADER));
            has_dropped.fetch_or(is_transfer, Ordering::SeqCst);
            !is_transfer
        };
        harness
            .start_with(node, |launch| {
                launch.membership.connect = filter_frames(&launch.membership.connect, passes);
            })
            .await;
    }
    until("a transfer has begun", async || {
        let leader = harness.leader().await;
        let transfer = MembershipChange::TransferLeadership { id: harness.id((leader + 1) % 3) };
        // The election that follows may or may not choose the same node.
        let _ = harness.member(leader).change_members(transfer).await;
        has_dropped.load(Ordering::SeqCst)
    })
    .await;
    for node in 0..3 {
        harness.write(node, "k", "v").await;
    }
}

/// The retry is rejected for lack of disk space. The client must not receive "not applied" (507),
/// because the first attempt was applied.
#[tokio::test(flavor = "multi_thread")]
async fn rejected_retry_preserves_unknown_outcome_of_first_attempt() {
    let mut harness = ClusterHarness::with_three_nodes().await;
    let leader = harness.leader().await;
    let asked = (leader + 1) % 3;
    harness.stop(asked).await;
    harness
        .start_with(asked, |launch| {
            without_disk_space(launch);
            let has_dropped = AtomicBool::new(false);
            launch.membership.connect = filter_frames(&launch.membership.connect, move |frame| {
                frame != Frame::Received(WRITE) || has_dropped.swap(true, Ordering::SeqCst)
            });
        })
        .await;
    harness.read(asked, "first").await;
    let leader = harness.leader().await;
    let item = Item {
        key: Key::new("k").expect("a key"),
        mutation: Mutation::Put { value: b"v".to_vec().into(), ttl: None },
        condition: None,
    };
    let (node, batch) = (
        Arc::clone(harness.node(asked)),
        Arc::new(WriteBatch::one(item, Some(IdempotencyKey::new("once").expect("a key")))),
    );
    let written = tokio::spawn(async move { node.write(batch).await });
    until("the write is applied", async || harness.read(leader, "k").await.is_some()).await;
    harness.stop(leader).await;
    harness.start_with(leader, without_disk_space).await;
    let outcome = written.await.expect("no panic");
    assert!(!outcome.as_ref().is_err_and(StoreError::is_not_applied), "{outcome:?}");
}
