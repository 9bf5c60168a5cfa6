//! Tests for membership changes that must be rejected, completed after an interruption, or treated
//! as an address change.

use futures_util::FutureExt as _;
use kvstore_storage::{MembershipChange, StoreState};
use kvstore_testkit::until;

use crate::cluster_harness::{ClusterHarness, url};

/// If this removal were accepted, the cluster would be stuck in joint consensus and accept no
/// writes until the stopped node returned.
#[tokio::test(flavor = "multi_thread")]
async fn removal_that_needs_an_unavailable_node_is_rejected() {
    let mut harness = ClusterHarness::with_three_nodes().await;
    let (stopped, removed) = (harness.id(1), harness.id(2));
    harness.stop(1).await;
    harness.write(0, "k", "1").await;
    let error = harness
        .member(0)
        .change_members(MembershipChange::Remove { id: removed })
        .await
        .expect_err("the remaining voters would have no majority");
    assert!(error.to_string().contains(&format!("{stopped:016x} ({})", url(1))), "{error}");
    harness.write(0, "k", "2").await;
    assert_eq!(
        harness.cluster(0).voter_sets.iter().map(|voters| voters.len()).collect::<Vec<_>>(),
        [3]
    );
    harness
        .member(0)
        .change_members(MembershipChange::Remove { id: stopped })
        .await
        .expect("removing the stopped node should succeed");
}

/// If the interrupted change were not completed, the cluster would permanently need majorities of
/// both the old and the new members.
#[tokio::test(flavor = "multi_thread")]
async fn change_interrupted_after_first_step_is_completed() {
    let harness = ClusterHarness::with_three_nodes().await;
    let leader = harness.leader().await;
    let mut removal = harness
        .member(leader)
        .change_members(MembershipChange::Remove { id: harness.id((leader + 1) % 3) });
    until("the first step has been performed", async || {
        harness.cluster(leader).voter_sets.iter().any(|voters| voters.len() == 2)
            || (&mut removal).now_or_never().is_some()
    })
    .await;
    drop(removal);
    until("two voters are left", async || {
        harness.cluster(leader).voter_sets.iter().map(|voters| voters.len()).eq([2])
    })
    .await;
}

/// A member that has moved must be able to keep its data, so `add` must not reject it as an
/// existing member.
#[tokio::test(flavor = "multi_thread")]
async fn adding_a_member_at_a_new_url_updates_its_address() {
    let mut harness = ClusterHarness::with_three_nodes().await;
    harness.stop(1).await;
    harness.start_with(1, |launch| launch.url = "http://moved".into()).await;
    let add = || {
        harness
            .member(0)
            .change_members(MembershipChange::Add { url: "http://moved".into(), replaces: None })
    };
    until("the address is changed", async || add().await.is_ok()).await;
    until("all nodes have the new address and report no problems", async || {
        (0..3).map(|node| harness.cluster(node).nodes).all(|members| {
            members.len() == 3
                && members.iter().all(|member| {
                    member.problem.is_none()
                        && (member.id == harness.id(1)) == (member.url == "http://moved")
                })
        })
    })
    .await;
    harness.write(1, "k", "v").await;
}

/// The node must suggest `replace`, because `add` would keep the lost node and result in four
/// members.
#[tokio::test(flavor = "multi_thread")]
async fn empty_node_at_lost_nodes_address_suggests_replace() {
    let mut harness = ClusterHarness::with_three_nodes().await;
    let lost = harness.id(1);
    // A member that is not known to have stored an entry counts as joining, not as lost.
    let log_ends = || std::fs::read_to_string(harness.data(0).join("LOG_ENDS")).unwrap_or_default();
    until("the first node knows that the second has data", async || {
        log_ends().contains(&format!("{lost:016x}"))
    })
    .await;
    harness.stop(1).await;
    harness.empty_directory(1).await;
    harness.start(1).await;
    let command = format!("kvstore cluster replace {lost:016x}");
    until("the empty node suggests the command", async || {
        harness.node(1).status().problem.is_some_and(|problem| problem.contains(&command))
    })
    .await;
    let error = harness
        .member(0)
        .change_members(MembershipChange::Add { url: url(1), replaces: None })
        .await
        .expect_err("adding would result in four members");
    assert!(error.to_string().contains(&command), "{error}");
    harness
        .member(0)
        .change_members(MembershipChange::Add { url: url(1), replaces: Some(lost) })
        .await
        .expect("replaced");
    assert_eq!(harness.read(1, "first").await.as_deref(), Some("1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_with_a_bootstrap_blocker_do_not_bootstrap() {
    let mut harness = ClusterHarness::empty();
    for node in 0..3 {
        harness
            .start_with(node, |launch| {
                launch.membership.bootstrap_blocker = Some("a short secret".into())
            })
            .await;
    }
    until("each node reports the bootstrap blocker", async || {
        (0..3).map(|node| harness.node(node).status()).all(|status| {
            status.state == StoreState::Unreachable
                && status.problem.is_some_and(|problem| problem.contains("a short secret"))
        })
    })
    .await;
    assert!(harness.cluster(0).nodes.is_empty());
}
