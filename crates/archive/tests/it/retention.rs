//! Tests which objects a running archiver deletes and keeps, including with a wrong clock and
//! during a concurrent restore.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use kvstore_archive::ArchiveError;
use kvstore_storage::Clock as _;
use kvstore_testkit::until;
use kvstore_types::Timestamp;

use crate::{
    harness::{ArchiveHarness, ArchivedNode, DAY, DEADLINE, EntriesByKey, run_check},
    storage::RequestBehavior,
};

const HOUR: Duration = Duration::from_secs(3_600);

/// Writes a key, advances the clock by a day and waits for the snapshot. Returns a time just after
/// the write and the state at that time.
async fn simulate_day(harness: &ArchiveHarness, node: &ArchivedNode) -> (Timestamp, EntriesByKey) {
    node.wait_until_archived().await;
    let newest = harness.storage.paths("/snapshots/").pop();
    node.put("k", format!("{:?}", harness.clock.now())).await;
    node.wait_until_archived().await;
    let day = (harness.clock.now().plus_seconds(1), node.state().await);
    harness.clock.advance(DAY + Duration::from_secs(60));
    until("a snapshot", async || harness.storage.paths("/snapshots/").pop() != newest).await;
    day
}

/// Archives three days, stops the node, and shortens the retention period for its next startup.
async fn three_days_with_one_day_of_retention() -> ArchiveHarness {
    let mut harness = ArchiveHarness::new();
    let node = harness.start("data").await;
    for _ in 0..3 {
        simulate_day(&harness, &node).await;
    }
    assert!(node.stop(DEADLINE).await);
    harness.keep = Some(DAY);
    harness
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_outside_the_retention_period_are_deleted() {
    let harness = ArchiveHarness::new();
    let node = harness.start("data").await;
    let mut days = vec![simulate_day(&harness, &node).await];
    let first_files = harness.storage.paths("files/");
    for _ in 0..6 {
        days.push(simulate_day(&harness, &node).await);
    }
    until("old manifests, log objects and files are deleted", async || {
        let count = |part| harness.storage.paths(part).len();
        count("/snapshots/") == 4
            && count("/log/") == 3
            && first_files.iter().any(|file| count(file) == 0)
    })
    .await;
    // The retention period is three days.
    for (time, state) in &days[3..] {
        assert_eq!(
            &harness.restored_at(*time).await.expect("the time is within the retention period"),
            state
        );
    }
    assert!(
        matches!(harness.restored_at(days[2].0).await, Err(ArchiveError::Rejected(text)) if text.contains("before the first snapshot"))
    );
    let report = run_check(&harness.storage).await;
    assert!(report.findings.is_empty(), "{report:?}");
    until("health reports the oldest restorable time", async || {
        node.health().restorable_since == Some(report.ranges[0].from.stamp)
    })
    .await;
}

/// Retention must not wait for a new snapshot, because a full object store cannot accept one.
#[tokio::test(flavor = "multi_thread")]
async fn shorter_retention_period_frees_space_in_a_full_object_store() {
    let harness = three_days_with_one_day_of_retention().await;
    let storage = harness.storage.clone();
    let is_full = move || storage.paths("/snapshots/").len() > 2;
    harness.storage.set_policy(move |operation, _| {
        if operation == "put" && is_full() {
            RequestBehavior::Rejected
        } else {
            RequestBehavior::Served
        }
    });
    let node = harness.start("data").await;
    node.put("k", "waits for room").await;
    node.wait_for_problem("the storage refuses").await;
    harness.clock.advance(Duration::from_secs(3_600));
    node.wait_until_archived().await;
    assert_eq!(harness.restored().await, node.state().await);
}

/// Retention first runs an hour after startup, even if that hour passes before uploads can begin.
#[tokio::test(flavor = "multi_thread")]
async fn slow_first_listing_does_not_postpone_retention() {
    let harness = three_days_with_one_day_of_retention().await;
    let (clock, is_first) = (harness.clock.clone(), AtomicBool::new(true));
    harness.storage.set_policy(move |_, _| {
        if is_first.swap(false, Ordering::Relaxed) {
            clock.advance(HOUR);
        }
        RequestBehavior::Served
    });
    let _node = harness.start("data").await;
    until("two snapshots remain", async || harness.storage.paths("/snapshots/").len() == 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clock_years_ahead_deletes_nothing_and_all_states_stay_restorable() {
    let harness = ArchiveHarness::new();
    let node = harness.start("data").await;
    let before = [simulate_day(&harness, &node).await, simulate_day(&harness, &node).await];
    assert!(node.stop(DEADLINE).await);
    let (correct_time, objects) = (harness.clock.now(), harness.storage.paths(""));

    harness.clock.advance(3_650 * DAY);
    let node = harness.start("data").await;
    node.put("ahead", "v").await;
    until("a snapshot with the wrong clock", async || {
        harness.storage.paths("/snapshots/").len() == 4
    })
    .await;
    // Wait so that the scan that follows the snapshot can run while everything appears expired. On
    // a slow machine, this wait may be too short to expose a bug, but it never causes a false
    // failure.
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(node.stop(DEADLINE).await);

    harness.clock.set(correct_time.plus_seconds(600));
    let node = harness.start("data").await;
    node.put("set right", "v").await;
    let after = (harness.clock.now().plus_seconds(1), node.state().await);
    harness.clock.advance(Duration::from_secs(7_200));
    until("a snapshot with the corrected clock", async || {
        harness.storage.paths("/snapshots/").len() == 5
    })
    .await;
    node.put("later", "v").await;
    assert!(node.stop(DEADLINE).await);
    let remaining = harness.storage.paths("");
    assert_eq!(objects.iter().find(|path| !remaining.contains(path)), None);
    for (time, state) in before.iter().chain([&after]) {
        assert_eq!(&harness.restored_at(*time).await.expect("restorable"), state);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_replans_if_an_object_is_deleted_concurrently() {
    let harness = ArchiveHarness::new();
    let node = harness.start("data").await;
    let (_, last) = simulate_day(&harness, &node).await;
    assert!(node.stop(DEADLINE).await);
    let manifest = harness.storage.paths("/snapshots/").pop().expect("a manifest");
    let (is_requested, is_deleted) =
        (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
    let (requested, deleted, stalled) =
        (Arc::clone(&is_requested), Arc::clone(&is_deleted), manifest.clone());
    harness.storage.set_policy(move |_, path| {
        requested.fetch_or(path == stalled, Ordering::Relaxed);
        if path == stalled && !deleted.load(Ordering::Relaxed) {
            RequestBehavior::Stalled
        } else {
            RequestBehavior::Served
        }
    });
    let delete = async {
        until("the restore has requested the manifest", async || {
            is_requested.load(Ordering::Relaxed)
        })
        .await;
        harness.storage.remove(&manifest).await;
        is_deleted.store(true, Ordering::Relaxed);
    };
    let (errors, ()) =
        tokio::join!(harness.restore_into(&harness.storage, "restored", None), delete);
    assert_eq!(
        errors.expect("the restore falls back to the previous snapshot"),
        [format!("{manifest} is missing")]
    );
    assert_eq!(
        crate::harness::state(&*harness.open(&harness.config("restored")).await).await,
        last
    );
}

/// Advances the clock, writes a key, and waits for the snapshot that this triggers.
async fn snapshot_after(harness: &ArchiveHarness, node: &ArchivedNode, time: Duration) {
    harness.clock.advance(time);
    node.put("k", "v").await;
    let taken = format!("-{}", harness.clock.now().as_micros());
    until("a snapshot", async || {
        harness.storage.paths("/snapshots/").iter().any(|path| path.ends_with(&taken))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unfinished_snapshot_files_are_deleted_but_foreign_files_are_kept() {
    let harness = ArchiveHarness::new();
    let node = harness.start("data").await;
    node.wait_until_archived().await;
    let foreign = format!("files/{}", "ab".repeat(32));
    harness.storage.insert(&foreign).await;
    let before = harness.storage.paths("files/");
    harness.storage.set_policy(|operation, path| {
        if operation == "put" && path.contains("/snapshots/") {
            RequestBehavior::Rejected
        } else {
            RequestBehavior::Served
        }
    });
    node.put("k", "in a snapshot that fails").await;
    harness.clock.advance(DAY);
    node.wait_for_problem("the storage refuses").await;
    let unfinished: Vec<_> = harness
        .storage
        .paths("files/")
        .into_iter()
        .filter(|file| !before.contains(file) && file.ends_with(".claim"))
        .collect();
    assert!(node.stop(DEADLINE).await);

    harness.storage.set_behavior(RequestBehavior::Served);
    let node = harness.start("data").await;
    for _ in 0..6 {
        simulate_day(&harness, &node).await;
    }
    until("retention has run", async || {
        harness.storage.paths("/snapshots/").len() == 4
            && harness.storage.paths(".claim").is_empty()
    })
    .await;
    assert_eq!(harness.storage.paths(&foreign), [&*foreign]);
    assert!(!unfinished.is_empty());
    let report = run_check(&harness.storage).await;
    assert_eq!(
        report.objects + 1,
        harness.storage.paths("files/").len() + harness.storage.paths("/log/").len(),
        "all other files should be in use"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_clone_does_not_delete_the_history_of_an_idle_server() {
    let harness = ArchiveHarness::new();
    let production = harness.start("production").await;
    production.wait_until_archived().await;
    harness.restore_into(&harness.storage, "copy", None).await.expect("restorable");
    production.put("order", "only in production").await;
    let missing = format!("revisions 1 to {} of history", production.store.applied_revision());
    assert!(production.stop(DEADLINE).await);
    let objects = harness.storage.paths("");

    let copy = harness.start("copy").await;
    until("the first snapshot of the copy", async || {
        harness.storage.paths("/snapshots/").len() == 2
    })
    .await;
    for _ in 0..6 {
        snapshot_after(&harness, &copy, DAY + HOUR).await;
    }
    let remaining = harness.storage.paths("");
    assert_eq!(objects.iter().find(|path| !remaining.contains(path)), None);
    copy.wait_for_problem(&missing).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn history_abandoned_by_a_point_in_time_restore_expires() {
    let harness = ArchiveHarness::new();
    let node = harness.start("data").await;
    let (before_mistake, _) = simulate_day(&harness, &node).await;
    node.put("k", "mistake").await;
    assert!(node.stop(DEADLINE).await);
    let abandoned = harness.storage.paths("/log/");
    harness
        .restore_into(
            &harness.storage,
            "restored",
            Some(kvstore_archive::PointInTime::Time(before_mistake)),
        )
        .await
        .expect("restorable");
    let node = harness.start("restored").await;
    for _ in 0..6 {
        snapshot_after(&harness, &node, DAY + HOUR).await;
        assert_eq!(node.health().problem, None);
    }
    until("the old log is deleted", async || {
        abandoned.iter().all(|path| harness.storage.paths(path).is_empty())
    })
    .await;
}

/// Restores into a new directory, writes, and stops after the new store's first snapshot. Returns
/// the number of requests.
async fn run_short_lived_server(harness: &ArchiveHarness, name: &str) -> usize {
    harness.clock.advance(DAY);
    harness.storage.take_requests();
    harness.restore_into(&harness.storage, name, None).await.expect("restorable");
    let (known, node) = (harness.storage.paths("/snapshots/"), harness.start(name).await);
    node.put("k", name.to_owned()).await;
    until("a snapshot", async || {
        harness.storage.paths("/snapshots/").iter().any(|path| !known.contains(path))
    })
    .await;
    // Wait so that the scan that follows the snapshot can finish. If it is interrupted on a loaded
    // machine, the next server deletes the remaining objects.
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(node.stop(DEADLINE).await);
    harness.storage.take_requests().len()
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_runs_in_a_process_that_lives_for_less_than_an_hour() {
    let mut harness = ArchiveHarness::new();
    harness.keep = Some(HOUR);
    assert!(harness.start("first").await.stop(DEADLINE).await);
    let mut requests = Vec::new();
    for day in 1..=30 {
        requests.push(run_short_lived_server(&harness, &day.to_string()).await);
        std::fs::remove_dir_all(harness.path(&day.to_string())).expect("removable");
    }
    let minimum = |days: &[usize]| days.iter().copied().min().expect("some days");
    assert!(minimum(&requests[25..]) <= minimum(&requests[5..10]) + 20, "{requests:?}");
    assert!(harness.storage.paths("/snapshots/").len() < 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_server_keeps_the_recorded_retention_period() {
    let mut harness = ArchiveHarness::new();
    harness.keep = Some(90 * DAY);
    let node = harness.start("data").await;
    let (first_day, state) = simulate_day(&harness, &node).await;
    simulate_day(&harness, &node).await;
    simulate_day(&harness, &node).await;
    assert!(node.stop(DEADLINE).await);
    harness.keep = None;
    harness.restore_into(&harness.storage, "restored", None).await.expect("restorable");
    let node = harness.start("restored").await;
    for _ in 0..4 {
        snapshot_after(&harness, &node, 10 * DAY).await;
    }
    assert_eq!(harness.restored_at(first_day).await.expect("within 90 days"), state);
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_deletions_are_reported_and_retried_with_a_long_wait() {
    let harness = ArchiveHarness::new();
    let node = harness.start("data").await;
    node.wait_until_archived().await;
    harness.storage.set_policy(|operation, _| {
        if operation == "delete" { RequestBehavior::Rejected } else { RequestBehavior::Served }
    });
    for _ in 0..5 {
        simulate_day(&harness, &node).await;
    }
    node.wait_for_problem("the storage refuses").await;
    // The clock no longer advances, so no retry is due. On a slow machine, these waits may be too
    // short to expose a bug, but they never cause a false failure.
    tokio::time::sleep(Duration::from_secs(1)).await;
    harness.storage.take_requests();
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(
        harness
            .storage
            .take_requests()
            .iter()
            .filter(|(operation, _)| *operation == "delete")
            .count()
            < 4
    );
    assert_eq!(node.health().problem_kinds, ["retention"]);

    harness.storage.set_behavior(RequestBehavior::Served);
    harness.clock.advance(6 * HOUR);
    until("the problem is resolved", async || node.health().problem.is_none()).await;
}
