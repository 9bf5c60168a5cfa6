//! Disks that were put back from an older image, and `recover` where the majority is lost.

use std::{fs, path::Path};

use kvstore_cluster::recover_cluster;
use kvstore_conformance::data_dirs::copy_dir;
use kvstore_embedded::EmbeddedConfig;
use kvstore_storage::{MembershipChange, OpenError, StoreState};
use kvstore_types::{Consistency, Key, Projection};
use tempfile::TempDir;

use crate::{
    log::{FILE_MIB, is_gone, keep_nothing, write_log},
    rig::{Rig, once_free, until},
};

/// Three nodes that have `later`, and an image of the second from before that.
async fn with_an_image(image: &Path) -> Rig {
    let mut rig = Rig::three().await;
    rig.stop(1).await;
    rig.wait_until_free(1).await;
    copy_dir(&rig.data(1), image).expect("copied");
    rig.start(1).await;
    rig.write(1, "between", "1").await;
    // The second node is needed for the next write.
    rig.stop(2).await;
    rig.write(1, "later", "2").await;
    until("the first node knows how far the second is", async || {
        let ends = fs::read_to_string(rig.data(0).join("LOG_ENDS")).unwrap_or_default();
        let index = |node| {
            ends.lines()
                .find(|line| line.starts_with(&format!("{:016x}", rig.id(node))))?
                .rsplit(' ')
                .next()?
                .parse::<u64>()
                .ok()
        };
        let applied = rig.node(0).changes_end().expect("a cursor").record;
        [index(0), index(1)] == [Some(applied - 1); 2]
    })
    .await;
    rig
}

async fn put_back(rig: &mut Rig, image: &Path) {
    rig.stop(1).await;
    rig.empty_directory(1).await;
    copy_dir(image, &rig.data(1)).expect("copied");
}

async fn stays_out(rig: &Rig) {
    until("it says that its log went back", async || {
        rig.node(1).status().problem.is_some_and(|problem| problem.contains("log went back"))
    })
    .await;
    assert_eq!(rig.node(1).status().state, StoreState::Unreachable);
    let key = Key::new("later").expect("a key");
    for consistency in [Consistency::Linearizable, Consistency::Stale] {
        rig.node(1).read(&key, Projection::Full, consistency).await.expect_err("it must not serve");
    }
}

/// It was a healthy voter again, without a line in any log.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_from_an_older_image_stays_out() {
    let dir = TempDir::new().expect("a directory");
    let image = dir.path().join("image");
    let mut rig = with_an_image(&image).await;
    put_back(&mut rig, &image).await;
    // What the first node knows outlives its restart.
    rig.stop(0).await;
    for node in 0..3 {
        rig.start(node).await;
    }
    stays_out(&rig).await;
    assert_eq!(rig.read(2, "later").await.as_deref(), Some("2"));
    until("no node is to spare", async || {
        rig.cluster(0).nodes.iter().any(|member| member.is_excluded)
            && rig.cluster(0).nodes_to_spare() == 0
    })
    .await;
    // So does the verdict, without the node that had the evidence.
    for node in 0..3 {
        rig.stop(node).await;
    }
    rig.start(1).await;
    stays_out(&rig).await;
}

/// Raises the term by moving the lead between two nodes.
async fn move_lead(rig: &Rig, [one, other]: [usize; 2], times: usize) {
    for _ in 0..times {
        let next = one + other - rig.leader().await;
        let lead = || rig.node(next).change_members(MembershipChange::Lead { id: rig.id(next) });
        until("the lead moves", async || lead().await.is_ok()).await;
    }
}

/// Stops the first node, and has the image of the second go on with the third, without `later`.
async fn fork(rig: &mut Rig, image: &Path) {
    put_back(rig, image).await;
    rig.stop(0).await;
    // The third node's knowledge would keep the second out.
    rig.wait_until_free(2).await;
    fs::remove_file(rig.data(2).join("LOG_ENDS")).expect("there was one");
    rig.start_with(1, keep_nothing).await;
    rig.start_with(2, keep_nothing).await;
    for node in [1, 2] {
        assert_eq!(rig.read(node, "later").await, None, "no Raft survives this");
    }
}

/// The node that still had the write answered "no leader" for good, and all called themselves healthy.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_alone_has_committed_writes_of_a_later_term_raises_the_alarm() {
    let dir = TempDir::new().expect("a directory");
    let image = dir.path().join("image");
    let mut rig = with_an_image(&image).await;
    move_lead(&rig, [0, 1], 6).await;
    fork(&mut rig, &image).await;
    keeps_its_data(rig).await;
}

/// A copy was installed over its tables without a word.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_alone_has_committed_writes_raises_the_alarm_though_the_leader_has_purged() {
    let dir = TempDir::new().expect("a directory");
    let image = dir.path().join("image");
    let mut rig = with_an_image(&image).await;
    fork(&mut rig, &image).await;
    move_lead(&rig, [1, 2], 3).await;
    let cursor = rig.node(1).changes_end().expect("a cursor");
    write_log(&rig, 1, FILE_MIB + 16).await;
    until("both have purged", async || {
        is_gone(rig.node(1), cursor).await && is_gone(rig.node(2), cursor).await
    })
    .await;
    keeps_its_data(rig).await;
}

/// Both histories had an entry of the same term at the same index, so the leader said that it held it.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_alone_has_committed_writes_raises_the_alarm_though_the_terms_are_the_same() {
    let dir = TempDir::new().expect("a directory");
    let image = dir.path().join("image");
    let mut rig = Rig::three().await;
    stop_in_one_term(&mut rig, &[0, 1, 2]).await;
    copy_dir(&rig.data(1), &image).expect("copied");

    rig.start(0).await;
    rig.start(1).await;
    rig.write(0, "later", "2").await;
    stop_in_one_term(&mut rig, &[0, 1]).await;
    rig.empty_directory(1).await;
    copy_dir(&image, &rig.data(1)).expect("copied");

    rig.start(1).await;
    rig.start(2).await;
    for node in [1, 2, 1, 2] {
        rig.write(node, "instead", "3").await;
        rig.read(node, "instead").await;
    }
    keeps_its_data(rig).await;
}

/// Stops the leader last, so that it has no successor.
async fn stop_in_one_term(rig: &mut Rig, nodes: &[usize]) {
    let leader = rig.leader().await;
    for node in nodes.iter().copied().filter(|node| *node != leader).chain([leader]) {
        rig.stop(node).await;
        rig.wait_until_free(node).await;
    }
}

async fn keeps_its_data(mut rig: Rig) {
    rig.start(0).await;
    until("it raises the alarm", async || {
        rig.node(0).status().problem.is_some_and(|problem| problem.contains("has diverged"))
    })
    .await;
    for node in 0..3 {
        rig.stop(node).await;
    }
    recover(&rig.config(0)).await.expect("recovered");
    rig.start(0).await;
    assert_eq!(rig.read(0, "later").await.as_deref(), Some("2"));
}

async fn recover(config: &EmbeddedConfig) -> Result<(), OpenError> {
    once_free(|| recover_cluster(config, None)).await
}

/// A client that held the lost write's revision passed its condition on a value that it never saw.
#[tokio::test(flavor = "multi_thread")]
async fn revisions_of_lost_writes_are_not_given_again_after_recover() {
    let mut rig = Rig::three().await;
    rig.stop(2).await;
    rig.write(0, "k", "lost").await;
    let lost = rig.node(0).applied_revision();
    rig.stop(0).await;
    rig.stop(1).await;
    recover(&rig.config(2)).await.expect("recovered");
    rig.start(2).await;
    rig.write(2, "k", "new").await;
    assert!(rig.node(2).applied_revision() > lost, "{lost} was given before");
}

/// From then on `recover` and `serve` advised to remove the last copy.
#[tokio::test(flavor = "multi_thread")]
async fn a_recover_that_failed_half_way_can_be_repeated() {
    let mut rig = Rig::three().await;
    for node in 0..3 {
        rig.stop(node).await;
    }
    let obstacle = rig.data(0).join("IDENTITY.new");
    fs::create_dir(&obstacle).expect("a directory");
    let failed = recover(&rig.config(0)).await.expect_err("the identity can't be written");
    let refused = rig.try_start(0, |_| {}).await.expect_err("half recovered");
    for said in [failed.to_string(), refused.to_string()] {
        assert!(said.contains("kvstore cluster recover") && !said.contains("remove"), "{said}");
    }
    fs::remove_dir(&obstacle).expect("removed");
    recover(&rig.config(0)).await.expect("the second try");
    rig.start(0).await;
    assert_eq!(rig.read(0, "first").await.as_deref(), Some("1"));
}
