//! Retention by a running archiver: what goes, what stays, and what a wrong clock and a restore beside it meet.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use kvstore_archive::ArchiveError;
use kvstore_storage::Clock as _;
use kvstore_types::Timestamp;

use crate::{
    rig::{DAY, DEADLINE, Node, Rig, State, checked, until},
    storage::Fate,
};

const HOUR: Duration = Duration::from_secs(3_600);

/// Writes, lets a day pass, and waits for the snapshot. Gives a time after the write, and the state then.
async fn a_day(rig: &Rig, node: &Node) -> (Timestamp, State) {
    node.caught_up().await;
    let newest = rig.storage.paths("/snapshots/").pop();
    node.put("k", format!("{:?}", rig.clock.now())).await;
    node.caught_up().await;
    let day = (rig.clock.now().plus_seconds(1), node.state().await);
    rig.clock.advance(DAY + Duration::from_secs(60));
    until("a snapshot", || rig.storage.paths("/snapshots/").pop() != newest).await;
    day
}

#[tokio::test(flavor = "multi_thread")]
async fn what_no_moment_in_the_window_needs_is_deleted() {
    let rig = Rig::new();
    let node = rig.start("data").await;
    let mut days = vec![a_day(&rig, &node).await];
    let first_files = rig.storage.paths("files/");
    for _ in 0..6 {
        days.push(a_day(&rig, &node).await);
    }
    until("old lists, log and files go", || {
        let count = |part| rig.storage.paths(part).len();
        count("/snapshots/") == 4
            && count("/log/") == 3
            && first_files.iter().any(|file| count(file) == 0)
    })
    .await;
    // Three days are kept.
    for (time, state) in &days[3..] {
        assert_eq!(&rig.restored_at(*time).await.expect("in the window"), state);
    }
    assert!(
        matches!(rig.restored_at(days[2].0).await, Err(ArchiveError::Refused(text)) if text.contains("before the first snapshot"))
    );
    let report = checked(&rig.storage).await;
    assert!(report.findings.is_empty(), "{report:?}");
    until("health says since when", || {
        node.health().restorable_since == Some(report.spans[0].from.stamp)
    })
    .await;
}

/// Retention waited for a snapshot, which a full storage does not take.
#[tokio::test(flavor = "multi_thread")]
async fn a_shorter_window_makes_room_in_a_full_storage() {
    let mut rig = Rig::new();
    let node = rig.start("data").await;
    for _ in 0..3 {
        a_day(&rig, &node).await;
    }
    assert!(node.stop(DEADLINE).await);
    rig.keep = Some(DAY);
    let storage = rig.storage.clone();
    let is_full = move || storage.paths("/snapshots/").len() > 2;
    rig.storage.decide(
        move |operation, _| {
            if operation == "put" && is_full() { Fate::Refused } else { Fate::Served }
        },
    );
    let node = rig.start("data").await;
    node.put("k", "waits for room").await;
    node.reports("the storage refuses").await;
    rig.clock.advance(Duration::from_secs(3_600));
    node.caught_up().await;
    assert_eq!(rig.restored().await, node.state().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clock_that_was_years_ahead_deletes_nothing_and_both_sides_are_found() {
    let rig = Rig::new();
    let node = rig.start("data").await;
    let before = [a_day(&rig, &node).await, a_day(&rig, &node).await];
    assert!(node.stop(DEADLINE).await);
    let (right, objects) = (rig.clock.now(), rig.storage.paths(""));

    rig.clock.advance(3_650 * DAY);
    let node = rig.start("data").await;
    node.put("ahead", "v").await;
    until("a snapshot by the wrong clock", || rig.storage.paths("/snapshots/").len() == 4).await;
    // The survey after it finds all old. A loaded machine can hide a fault by this wait, and fail no sound run.
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(node.stop(DEADLINE).await);

    rig.clock.set(right.plus_seconds(600));
    let node = rig.start("data").await;
    node.put("set right", "v").await;
    let after = (rig.clock.now().plus_seconds(1), node.state().await);
    rig.clock.advance(Duration::from_secs(7_200));
    until("a snapshot by the right one", || rig.storage.paths("/snapshots/").len() == 5).await;
    node.put("later", "v").await;
    assert!(node.stop(DEADLINE).await);
    let left = rig.storage.paths("");
    assert_eq!(objects.iter().find(|path| !left.contains(path)), None);
    for (time, state) in before.iter().chain([&after]) {
        assert_eq!(&rig.restored_at(*time).await.expect("restorable"), state);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_that_meets_a_deleted_object_plans_again() {
    let rig = Rig::new();
    let node = rig.start("data").await;
    let (_, last) = a_day(&rig, &node).await;
    assert!(node.stop(DEADLINE).await);
    let list = rig.storage.paths("/snapshots/").pop().expect("a list");
    let (is_asked_for, is_deleted) =
        (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
    let (asked, deleted, stalled) =
        (Arc::clone(&is_asked_for), Arc::clone(&is_deleted), list.clone());
    rig.storage.decide(move |_, path| {
        asked.fetch_or(path == stalled, Ordering::Relaxed);
        if path == stalled && !deleted.load(Ordering::Relaxed) {
            Fate::Stalled
        } else {
            Fate::Served
        }
    });
    let delete = async {
        until("the restore has its plan", || is_asked_for.load(Ordering::Relaxed)).await;
        rig.storage.lose(&list).await;
        is_deleted.store(true, Ordering::Relaxed);
    };
    let (faults, ()) = tokio::join!(rig.restore_into(&rig.storage, "restored", None), delete);
    assert_eq!(faults.expect("restored from the snapshot before"), [format!("{list} is missing")]);
    assert_eq!(crate::rig::state(&*rig.open(&rig.config("restored")).await).await, last);
}

/// Lets time pass, writes, and waits for the snapshot that this triggers.
async fn a_snapshot_after(rig: &Rig, node: &Node, time: Duration) {
    rig.clock.advance(time);
    node.put("k", "v").await;
    let taken = format!("-{}", rig.clock.now().as_micros());
    until("a snapshot", || {
        rig.storage.paths("/snapshots/").iter().any(|path| path.ends_with(&taken))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn files_of_another_application_stay_and_files_of_an_unfinished_snapshot_are_deleted() {
    let rig = Rig::new();
    let node = rig.start("data").await;
    node.caught_up().await;
    let foreign = format!("files/{}", "ab".repeat(32));
    rig.storage.insert(&foreign).await;
    let before = rig.storage.paths("files/");
    rig.storage.decide(|operation, path| {
        if operation == "put" && path.contains("/snapshots/") {
            Fate::Refused
        } else {
            Fate::Served
        }
    });
    node.put("k", "in a snapshot that fails").await;
    rig.clock.advance(DAY);
    node.reports("the storage refuses").await;
    let unfinished: Vec<_> = rig
        .storage
        .paths("files/")
        .into_iter()
        .filter(|file| !before.contains(file) && file.ends_with(".claim"))
        .collect();
    assert!(node.stop(DEADLINE).await);

    rig.storage.set(Fate::Served);
    let node = rig.start("data").await;
    for _ in 0..6 {
        a_day(&rig, &node).await;
    }
    until("retention has run", || {
        rig.storage.paths("/snapshots/").len() == 4 && rig.storage.paths(".claim").is_empty()
    })
    .await;
    assert_eq!(rig.storage.paths(&foreign), [&*foreign]);
    assert!(!unfinished.is_empty());
    let report = checked(&rig.storage).await;
    assert_eq!(
        report.objects + 1,
        rig.storage.paths("files/").len() + rig.storage.paths("/log/").len(),
        "every other file is in use"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_does_not_delete_the_history_of_an_idle_server() {
    let rig = Rig::new();
    let production = rig.start("production").await;
    production.caught_up().await;
    rig.restore_into(&rig.storage, "copy", None).await.expect("restorable");
    production.put("order", "only in production").await;
    assert!(production.stop(DEADLINE).await);
    let objects = rig.storage.paths("");

    let copy = rig.start("copy").await;
    until("the first snapshot of the copy", || rig.storage.paths("/snapshots/").len() == 2).await;
    for _ in 0..6 {
        a_snapshot_after(&rig, &copy, DAY + HOUR).await;
    }
    let left = rig.storage.paths("");
    assert_eq!(objects.iter().find(|path| !left.contains(path)), None);
    copy.reports("revisions 1 to 1 of history").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_history_that_a_point_in_time_restore_left_behind_expires() {
    let rig = Rig::new();
    let node = rig.start("data").await;
    let (before_mistake, _) = a_day(&rig, &node).await;
    node.put("k", "mistake").await;
    assert!(node.stop(DEADLINE).await);
    let abandoned = rig.storage.paths("/log/");
    rig.restore_into(&rig.storage, "restored", Some(kvstore_archive::Moment::Time(before_mistake)))
        .await
        .expect("restorable");
    let node = rig.start("restored").await;
    for _ in 0..6 {
        a_snapshot_after(&rig, &node, DAY + HOUR).await;
        assert_eq!(node.health().problem, None);
    }
    until("the old log is deleted", || {
        abandoned.iter().all(|path| rig.storage.paths(path).is_empty())
    })
    .await;
}

/// Restores into a new directory, writes, and stops after the new store's first snapshot. Returns the number of requests.
async fn a_short_life(rig: &Rig, name: &str) -> usize {
    rig.clock.advance(DAY);
    rig.storage.take_requests();
    rig.restore_into(&rig.storage, name, None).await.expect("restorable");
    let (known, node) = (rig.storage.paths("/snapshots/"), rig.start(name).await);
    node.put("k", name.to_owned()).await;
    until("a snapshot", || {
        rig.storage.paths("/snapshots/").iter().any(|path| !known.contains(path))
    })
    .await;
    // This gives the scan after the snapshot time to finish. If a loaded machine interrupts it, the next life deletes what it left.
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(node.stop(DEADLINE).await);
    rig.storage.take_requests().len()
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_runs_in_a_process_that_lives_for_less_than_an_hour() {
    let mut rig = Rig::new();
    rig.keep = Some(HOUR);
    assert!(rig.start("first").await.stop(DEADLINE).await);
    let mut requests = Vec::new();
    for day in 1..=30 {
        requests.push(a_short_life(&rig, &day.to_string()).await);
        std::fs::remove_dir_all(rig.path(&day.to_string())).expect("removable");
    }
    let least = |days: &[usize]| days.iter().copied().min().expect("some days");
    assert!(least(&requests[25..]) <= least(&requests[5..10]) + 20, "{requests:?}");
    assert!(rig.storage.paths("/snapshots/").len() < 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_server_keeps_the_recorded_retention_period() {
    let mut rig = Rig::new();
    rig.keep = Some(90 * DAY);
    let node = rig.start("data").await;
    let (first_day, state) = a_day(&rig, &node).await;
    a_day(&rig, &node).await;
    a_day(&rig, &node).await;
    assert!(node.stop(DEADLINE).await);
    rig.keep = None;
    rig.restore_into(&rig.storage, "restored", None).await.expect("restorable");
    let node = rig.start("restored").await;
    for _ in 0..4 {
        a_snapshot_after(&rig, &node, 10 * DAY).await;
    }
    assert_eq!(rig.restored_at(first_day).await.expect("within 90 days"), state);
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_deletions_are_reported_and_retried_with_a_long_wait() {
    let rig = Rig::new();
    let node = rig.start("data").await;
    node.caught_up().await;
    rig.storage
        .decide(|operation, _| if operation == "delete" { Fate::Refused } else { Fate::Served });
    for _ in 0..5 {
        a_day(&rig, &node).await;
    }
    node.reports("the storage refuses").await;
    // The clock no longer advances, so no retry is due. A loaded machine can hide a bug during these waits but cannot fail the test.
    tokio::time::sleep(Duration::from_secs(1)).await;
    rig.storage.take_requests();
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(
        rig.storage.take_requests().iter().filter(|(operation, _)| *operation == "delete").count()
            < 4
    );
    assert_eq!(node.health().problem_kinds, ["retention"]);

    rig.storage.set(Fate::Served);
    rig.clock.advance(6 * HOUR);
    until("the problem ends", || node.health().problem.is_none()).await;
}
