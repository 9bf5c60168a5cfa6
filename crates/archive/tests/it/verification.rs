//! Tests that an idle server verifies its archive, and that the size of the log triggers snapshots.

use std::time::Duration;

use kvstore_storage::Budget;
use kvstore_testkit::until;

use crate::{
    harness::{ArchiveHarness, DEADLINE},
    storage::RequestBehavior,
};

const HOUR: Duration = Duration::from_secs(3_600);

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_store_notices_an_emptied_archive_within_an_hour() {
    let harness = ArchiveHarness::new();
    let node = harness.start("data").await;
    node.put("k", "v").await;
    node.wait_until_archived().await;
    harness.storage.take_requests();
    for _ in 0..5 {
        harness.clock.advance(HOUR);
        // Wait for many polling intervals. On a slow machine, this wait may be too short to expose
        // a bug, but it never causes a false failure.
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    let requests = harness.storage.take_requests();
    assert!(requests.len() <= 5 * 10, "{requests:?}");

    for path in harness.storage.paths("") {
        harness.storage.remove(&path).await;
    }
    harness.clock.advance(HOUR);
    node.wait_for_problem("were deleted from the archive").await;
    until("a new snapshot", async || {
        !harness.storage.paths("/snapshots/").is_empty()
            && !harness.storage.paths("kvstore-archive").is_empty()
    })
    .await;
    assert_eq!(harness.restored().await, node.state().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_store_reports_that_it_cannot_verify_its_archive() {
    let harness = ArchiveHarness::new();
    let node = harness.start("data").await;
    node.wait_until_archived().await;
    harness.storage.set_behavior(RequestBehavior::Rejected);
    harness.clock.advance(HOUR);
    until("the problem is reported", async || {
        node.health().problem_kinds.contains(&"verification")
    })
    .await;
    harness.storage.set_behavior(RequestBehavior::Served);
    until("the problem is resolved", async || node.health().problem.is_none()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_server_detects_late_writes_of_the_old_one_during_its_first_snapshot() {
    let harness = ArchiveHarness::new();
    let old = harness.start("old").await;
    old.wait_until_archived().await;
    harness.restore_into(&harness.storage, "new", None).await.expect("restorable");
    harness.storage.set_policy(|operation, path| {
        if operation == "put" && path.starts_with("files/") {
            RequestBehavior::Stalled
        } else {
            RequestBehavior::Served
        }
    });
    let new = harness.start("new").await;
    new.wait_until_archived().await;
    old.put("order", "late").await;
    let missing = format!("revisions 1 to {} of history", old.store.applied_revision());
    assert!(old.stop(DEADLINE).await);
    until("the late write is reported", async || {
        harness.clock.advance(Duration::from_millis(100));
        new.health().problem.is_some_and(|problem| problem.contains(&missing))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_is_much_larger_than_the_data_triggers_a_snapshot() {
    let harness = ArchiveHarness::new();
    let node = harness.start("data").await;
    node.wait_until_archived().await;
    for _ in 0..70 {
        node.put("overwritten", vec![0; 4 << 20]).await;
    }
    until("a second snapshot", async || harness.storage.paths("/snapshots/").len() == 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_is_uploaded_in_large_objects_while_requests_compete_for_memory() {
    let mut harness = ArchiveHarness::new();
    harness.budget = Budget::new(64 << 20);
    let node = harness.start("data").await;
    node.wait_until_archived().await;
    harness.storage.set_behavior(RequestBehavior::Rejected);
    for _ in 0..160 {
        node.put("k", vec![0; 256 << 10]).await;
    }
    // Simulate client requests that take all free memory during every log upload and never return
    // it.
    let (budget, mut taken) = (harness.budget.clone(), Vec::new());
    harness.storage.set_policy(move |_, path| {
        taken.extend(
            std::iter::from_fn(|| budget.reserve(1 << 20)).take(if path.contains("/log/") {
                usize::MAX
            } else {
                0
            }),
        );
        RequestBehavior::Served
    });
    node.wait_until_archived().await;
    assert!(
        harness.storage.paths("/log/").len() < 30,
        "{} objects",
        harness.storage.paths("/log/").len()
    );
}
