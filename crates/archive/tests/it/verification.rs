//! An idle server verifies its archive too, and the size of the log triggers snapshots.

use std::time::Duration;

use kvstore_storage::Budget;

use crate::{
    rig::{DEADLINE, Rig, until},
    storage::Fate,
};

const HOUR: Duration = Duration::from_secs(3_600);

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_store_notices_an_emptied_archive_within_an_hour() {
    let rig = Rig::new();
    let node = rig.start("data").await;
    node.put("k", "v").await;
    node.caught_up().await;
    rig.storage.take_requests();
    for _ in 0..5 {
        rig.clock.advance(HOUR);
        // Many polling intervals pass. A loaded machine can hide a bug during this wait but cannot fail the test.
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    let requests = rig.storage.take_requests();
    assert!(requests.len() <= 5 * 10, "{requests:?}");

    for path in rig.storage.paths("") {
        rig.storage.lose(&path).await;
    }
    rig.clock.advance(HOUR);
    node.reports("were deleted from the archive").await;
    until("a new snapshot", || {
        !rig.storage.paths("/snapshots/").is_empty()
            && !rig.storage.paths("kvstore-archive").is_empty()
    })
    .await;
    assert_eq!(rig.restored().await, node.state().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_store_reports_that_it_cannot_verify_its_archive() {
    let rig = Rig::new();
    let node = rig.start("data").await;
    node.caught_up().await;
    rig.storage.set(Fate::Refused);
    rig.clock.advance(HOUR);
    until("the problem is reported", || node.health().problem_kinds.contains(&"verification"))
        .await;
    rig.storage.set(Fate::Served);
    until("the problem ends", || node.health().problem.is_none()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_new_server_notices_late_writes_of_the_old_one_during_its_first_snapshot() {
    let rig = Rig::new();
    let old = rig.start("old").await;
    old.caught_up().await;
    rig.restore_into(&rig.storage, "new", None).await.expect("restorable");
    rig.storage.decide(|operation, path| {
        if operation == "put" && path.starts_with("files/") { Fate::Stalled } else { Fate::Served }
    });
    let new = rig.start("new").await;
    new.caught_up().await;
    old.put("order", "late").await;
    assert!(old.stop(DEADLINE).await);
    until("the late write is reported", || {
        rig.clock.advance(Duration::from_millis(100));
        new.health().problem.is_some_and(|problem| problem.contains("revisions 1 to 1 of history"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_is_much_larger_than_the_data_triggers_a_snapshot() {
    let rig = Rig::new();
    let node = rig.start("data").await;
    node.caught_up().await;
    for _ in 0..70 {
        node.put("overwritten", vec![0; 4 << 20]).await;
    }
    until("a second snapshot", || rig.storage.paths("/snapshots/").len() == 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_is_uploaded_in_large_objects_while_requests_compete_for_memory() {
    let mut rig = Rig::new();
    rig.budget = Budget::new(64 << 20);
    let node = rig.start("data").await;
    node.caught_up().await;
    rig.storage.set(Fate::Refused);
    for _ in 0..160 {
        node.put("k", vec![0; 256 << 10]).await;
    }
    // Requests take all free memory during every upload, and never return it.
    let (budget, mut taken) = (rig.budget.clone(), Vec::new());
    rig.storage.decide(move |_, path| {
        taken.extend(
            std::iter::from_fn(|| budget.reserve(1 << 20)).take(if path.contains("/log/") {
                usize::MAX
            } else {
                0
            }),
        );
        Fate::Served
    });
    node.caught_up().await;
    assert!(rig.storage.paths("/log/").len() < 30, "{} objects", rig.storage.paths("/log/").len());
}
