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
        count("/snapshots/") == 4 && count("/log/") == 3 && first_files.iter().any(|file| count(file) == 0)
    })
    .await;
    // Three days are kept.
    for (time, state) in &days[3..] {
        assert_eq!(&rig.restored_at(*time).await.expect("in the window"), state);
    }
    assert!(matches!(rig.restored_at(days[2].0).await, Err(ArchiveError::Refused(text)) if text.contains("before the first snapshot")));
    let report = checked(&rig.storage).await;
    assert!(report.findings.is_empty(), "{report:?}");
    until("health says since when", || node.health().restorable_since == Some(report.spans[0].from.stamp)).await;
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
    rig.keep = DAY;
    let storage = rig.storage.clone();
    let is_full = move || storage.paths("/snapshots/").len() > 2;
    rig.storage.decide(move |operation, _| if operation == "put" && is_full() { Fate::Refused } else { Fate::Served });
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
    let (is_asked_for, is_deleted) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
    let (asked, deleted, stalled) = (Arc::clone(&is_asked_for), Arc::clone(&is_deleted), list.clone());
    rig.storage.decide(move |_, path| {
        asked.fetch_or(path == stalled, Ordering::Relaxed);
        if path == stalled && !deleted.load(Ordering::Relaxed) { Fate::Stalled } else { Fate::Served }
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
