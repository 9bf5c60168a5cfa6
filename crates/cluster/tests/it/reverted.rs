//! Tests for disks that were restored from an older image, and for `recover` after a loss of
//! quorum.

use std::{fs, path::Path};

use kvstore_cluster::recover_cluster;
use kvstore_conformance::data_dirs::copy_dir;
use kvstore_embedded::EmbeddedConfig;
use kvstore_storage::{MembershipChange, OpenError, StoreState};
use kvstore_testkit::until;
use kvstore_types::{Consistency, Key, Projection};
use tempfile::TempDir;

use crate::{
    cluster_harness::{ClusterHarness, retry_while_in_use},
    log::{FILE_MIB, is_purged, retain_no_changes, write_log},
};

/// Starts three nodes and commits the key `later` on the first two. An image of the second node
/// from before that write is saved at `image`.
async fn cluster_with_old_image(image: &Path) -> ClusterHarness {
    let mut harness = ClusterHarness::with_three_nodes().await;
    harness.stop(1).await;
    harness.wait_until_free(1).await;
    copy_dir(&harness.data(1), image).expect("copied");
    harness.start(1).await;
    harness.write(1, "between", "1").await;
    // Stop the third node, so that the next write needs the second node for its quorum.
    harness.stop(2).await;
    harness.write(1, "later", "2").await;
    until("the first node knows the second node's log end", async || {
        let ends = fs::read_to_string(harness.data(0).join("LOG_ENDS")).unwrap_or_default();
        let index = |node| {
            ends.lines()
                .find(|line| line.starts_with(&format!("{:016x}", harness.id(node))))?
                .rsplit(' ')
                .next()?
                .parse::<u64>()
                .ok()
        };
        let applied = harness.node(0).changes_end().await.expect("a cursor").record;
        [index(0), index(1)] == [Some(applied - 1); 2]
    })
    .await;
    harness
}

async fn roll_back(harness: &mut ClusterHarness, image: &Path) {
    harness.stop(1).await;
    harness.empty_directory(1).await;
    copy_dir(image, &harness.data(1)).expect("copied");
}

async fn expect_excluded(harness: &ClusterHarness) {
    until("the node reports that its log was rolled back", async || {
        harness
            .node(1)
            .status()
            .problem
            .is_some_and(|problem| problem.contains("log was rolled back"))
    })
    .await;
    assert_eq!(harness.node(1).status().state, StoreState::Unreachable);
    let key = Key::new("later").expect("a key");
    for consistency in [Consistency::Linearizable, Consistency::Stale] {
        harness
            .node(1)
            .read(&key, Projection::Full, consistency)
            .await
            .expect_err("the node must not serve reads");
    }
}

/// A rolled-back node must not silently rejoin as a healthy voter.
#[tokio::test(flavor = "multi_thread")]
async fn member_restored_from_older_image_stays_excluded() {
    let dir = TempDir::new().expect("a directory");
    let image = dir.path().join("image");
    let mut harness = cluster_with_old_image(&image).await;
    roll_back(&mut harness, &image).await;
    // The log ends that the first node has recorded must survive its restart.
    harness.stop(0).await;
    for node in 0..3 {
        harness.start(node).await;
    }
    expect_excluded(&harness).await;
    assert_eq!(harness.read(2, "later").await.as_deref(), Some("2"));
    until("the cluster tolerates no further failure", async || {
        harness.cluster(0).nodes.iter().any(|member| member.is_excluded)
            && harness.cluster(0).failure_tolerance() == 0
    })
    .await;
    // The exclusion must also survive a restart, even without the node that had the evidence.
    for node in 0..3 {
        harness.stop(node).await;
    }
    harness.start(1).await;
    expect_excluded(&harness).await;
}

/// Raises the term by transferring leadership back and forth between two nodes.
async fn raise_term(harness: &ClusterHarness, [one, other]: [usize; 2], times: usize) {
    for _ in 0..times {
        let next = one + other - harness.leader().await;
        let transfer = || {
            harness
                .member(next)
                .change_members(MembershipChange::TransferLeadership { id: harness.id(next) })
        };
        until("leadership is transferred", async || transfer().await.is_ok()).await;
    }
}

/// Forks the history. The first node is stopped, and the rolled-back second node continues with the
/// third, without the key `later`.
async fn fork(harness: &mut ClusterHarness, image: &Path) {
    roll_back(harness, image).await;
    harness.stop(0).await;
    // Delete the third node's `LOG_ENDS`, because it would reveal the rollback and get the second
    // node excluded.
    harness.wait_until_free(2).await;
    fs::remove_file(harness.data(2).join("LOG_ENDS")).expect("the file should exist");
    harness.start_with(1, retain_no_changes).await;
    harness.start_with(2, retain_no_changes).await;
    for node in [1, 2] {
        assert_eq!(
            harness.read(node, "later").await,
            None,
            "Raft cannot preserve the write in this scenario"
        );
    }
}

/// The node that still has the write must report the divergence instead of waiting for a leader
/// forever.
#[tokio::test(flavor = "multi_thread")]
async fn fork_is_detected_when_lost_writes_have_a_later_term() {
    let dir = TempDir::new().expect("a directory");
    let image = dir.path().join("image");
    let mut harness = cluster_with_old_image(&image).await;
    raise_term(&harness, [0, 1], 6).await;
    fork(&mut harness, &image).await;
    expect_alarm_and_data_preserved(harness).await;
}

/// The node must not silently replace its data with the leader's snapshot.
#[tokio::test(flavor = "multi_thread")]
async fn fork_is_detected_after_leader_has_purged_its_log() {
    let dir = TempDir::new().expect("a directory");
    let image = dir.path().join("image");
    let mut harness = cluster_with_old_image(&image).await;
    fork(&mut harness, &image).await;
    raise_term(&harness, [1, 2], 3).await;
    let cursor = harness.node(1).changes_end().await.expect("a cursor");
    write_log(&harness, 1, FILE_MIB + 16).await;
    until("both nodes have purged their logs", async || {
        is_purged(harness.node(1), cursor).await && is_purged(harness.node(2), cursor).await
    })
    .await;
    expect_alarm_and_data_preserved(harness).await;
}

/// Both histories have an entry with the same term and index, so comparing log IDs cannot detect
/// the fork.
#[tokio::test(flavor = "multi_thread")]
async fn fork_is_detected_when_both_histories_use_the_same_terms() {
    let dir = TempDir::new().expect("a directory");
    let image = dir.path().join("image");
    let mut harness = ClusterHarness::with_three_nodes().await;
    stop_in_one_term(&mut harness, &[0, 1, 2]).await;
    copy_dir(&harness.data(1), &image).expect("copied");

    harness.start(0).await;
    harness.start(1).await;
    harness.write(0, "later", "2").await;
    stop_in_one_term(&mut harness, &[0, 1]).await;
    harness.empty_directory(1).await;
    copy_dir(&image, &harness.data(1)).expect("copied");

    harness.start(1).await;
    harness.start(2).await;
    for node in [1, 2, 1, 2] {
        harness.write(node, "instead", "3").await;
        harness.read(node, "instead").await;
    }
    expect_alarm_and_data_preserved(harness).await;
}

/// Stops the leader last, so that no successor is elected and the term does not change.
async fn stop_in_one_term(harness: &mut ClusterHarness, nodes: &[usize]) {
    let leader = harness.leader().await;
    for node in nodes.iter().copied().filter(|node| *node != leader).chain([leader]) {
        harness.stop(node).await;
        harness.wait_until_free(node).await;
    }
}

async fn expect_alarm_and_data_preserved(mut harness: ClusterHarness) {
    harness.start(0).await;
    until("the node raises the alarm", async || {
        harness.node(0).status().problem.is_some_and(|problem| problem.contains("has diverged"))
    })
    .await;
    for node in 0..3 {
        harness.stop(node).await;
    }
    recover(&harness.config(0)).await.expect("recovered");
    harness.start(0).await;
    assert_eq!(harness.read(0, "later").await.as_deref(), Some("2"));
}

async fn recover(config: &EmbeddedConfig) -> Result<(), OpenError> {
    retry_while_in_use(|| recover_cluster(config, None)).await
}

/// If revisions were reused, a client that holds the revision of a lost write could pass a
/// precondition on a value that it has never seen.
#[tokio::test(flavor = "multi_thread")]
async fn revisions_of_lost_writes_are_not_reused_after_recover() {
    let mut harness = ClusterHarness::with_three_nodes().await;
    harness.stop(2).await;
    harness.write(0, "k", "lost").await;
    let lost = harness.node(0).applied_revision();
    harness.stop(0).await;
    harness.stop(1).await;
    recover(&harness.config(2)).await.expect("recovered");
    harness.start(2).await;
    harness.write(2, "k", "new").await;
    assert!(harness.node(2).applied_revision() > lost, "revision {lost} must not be reused");
}

/// The errors must suggest running `recover` again, and must never advise removing the last copy of
/// the data.
#[tokio::test(flavor = "multi_thread")]
async fn partially_failed_recover_can_be_retried() {
    let mut harness = ClusterHarness::with_three_nodes().await;
    for node in 0..3 {
        harness.stop(node).await;
    }
    let obstacle = harness.data(0).join("IDENTITY.new");
    fs::create_dir(&obstacle).expect("a directory");
    let recover_error =
        recover(&harness.config(0)).await.expect_err("the identity can't be written");
    let start_error = harness.try_start(0, |_| {}).await.expect_err("the recovery is incomplete");
    for message in [recover_error.to_string(), start_error.to_string()] {
        assert!(
            message.contains("kvstore cluster recover") && !message.contains("remove"),
            "{message}"
        );
    }
    fs::remove_dir(&obstacle).expect("removed");
    recover(&harness.config(0)).await.expect("the second attempt should succeed");
    harness.start(0).await;
    assert_eq!(harness.read(0, "first").await.as_deref(), Some("1"));
}
