//! Snapshots: whole or absent, each table once, and never at the cost of the disk.

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use kvstore_archive::ArchiveError;
use rand::{RngCore as _, SeedableRng as _, rngs::StdRng};

use crate::{
    rig::{DAY, DEADLINE, Rig, State, checked, until},
    storage::Fate,
};

/// Each state of the storage is what a kill after that request leaves.
#[tokio::test(flavor = "multi_thread")]
async fn a_kill_at_any_request_leaves_no_half_snapshot() {
    let rig = Rig::new();
    rig.storage.take_states();
    let node = rig.start("data").await;
    let mut states = vec![State::new()];
    for day in 1..3 {
        node.caught_up().await;
        // The log is slower than the snapshot.
        rig.storage.decide(|operation, path| {
            if operation == "put" && path.contains("/log/") { Fate::Stalled } else { Fate::Served }
        });
        let files = rig.storage.paths("files/").len();
        node.put(&format!("day {day}"), "v").await;
        states.push(node.state().await);
        rig.clock.advance(DAY);
        until("files are uploaded", || rig.storage.paths("files/").len() >= files + 3).await;
        // Time for a list that does not wait. A loaded machine can hide a fault by that, and fail no sound run.
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        rig.storage.set(Fate::Served);
        until("a snapshot", || rig.storage.paths("/snapshots/").len() > day).await;
    }
    assert!(node.stop(DEADLINE).await);
    let mut reached = None;
    for storage in rig.storage.take_states() {
        match rig.restored_from(&storage, None).await {
            Err(ArchiveError::Empty(_)) if reached.is_none() => continue,
            restored => {
                let now =
                    states.iter().position(|state| state == restored.as_ref().expect("restorable"));
                assert!(now.is_some() && now >= reached, "{now:?} after {reached:?}");
                reached = now;
            }
        }
        assert_eq!(checked(&storage).await.findings, [""; 0], "{:?}", storage.paths(""));
    }
    assert_eq!(reached, Some(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_is_uploaded_once_in_parts_also_where_one_fails_and_after_a_restore() {
    let rig = Rig::new();
    let store = rig.open(&kvstore_embedded::EmbeddedConfig::new(rig.path("data"))).await;
    let mut large = vec![0; 17 << 20];
    StdRng::seed_from_u64(3).fill_bytes(&mut large);
    crate::rig::write(&*store, &[("large".into(), Some(large.into()))]).await;
    store.shutdown().await.expect("stopped");
    drop(store);
    let mut parts = 0;
    rig.storage.decide(move |operation, _| {
        parts += u32::from(operation == "part");
        if operation == "part" && parts == 3 { Fate::Refused } else { Fate::Served }
    });
    let node = rig.start("data").await;
    node.caught_up().await;
    assert!(
        rig.storage.take_requests().iter().filter(|(operation, _)| *operation == "part").count()
            >= 7,
        "begun twice"
    );
    let stored: HashSet<_> = rig.storage.paths("files/").into_iter().collect();

    node.put("small", "v").await;
    rig.clock.advance(DAY);
    until("a second snapshot", || rig.storage.paths("/snapshots/").len() == 2).await;
    let last = node.state().await;
    assert!(node.stop(DEADLINE).await);
    rig.restore_into(&rig.storage, "restored", None).await.expect("restorable");
    let node = rig.start("restored").await;
    until("a snapshot of the restored store", || rig.storage.paths("/snapshots/").len() == 3).await;
    assert!(node.state().await == last);
    let again = |(operation, path): &(&str, String)| {
        *operation == "part" || *operation == "put" && stored.contains(path)
    };
    assert_eq!(rig.storage.take_requests().into_iter().find(again), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_checkpoint_is_dropped_at_the_floor_and_begun_again_later() {
    let rig = Rig::new();
    let is_stalled = Arc::new(AtomicBool::new(false));
    let seen = Arc::clone(&is_stalled);
    rig.storage.decide(move |operation, path| {
        let stalls = operation == "put" && path.starts_with("files/");
        seen.fetch_or(stalls, Ordering::Relaxed);
        if stalls { Fate::Stalled } else { Fate::Served }
    });
    let node = rig.start("data").await;
    node.put("k", "v").await;
    until("an upload hangs", || is_stalled.load(Ordering::Relaxed)).await;
    node.reports("until the first snapshot is whole").await;
    let checkpoints = || {
        std::fs::read_dir(rig.path("data/checkpoints"))
            .expect("a folder")
            .flatten()
            .map(|copy| copy.path())
            .collect::<Vec<_>>()
    };
    let held = checkpoints().pop().expect("a checkpoint");
    node.is_short_of_space.store(true, Ordering::Relaxed);
    node.reports("the snapshot is put off").await;
    assert!(!held.exists());

    node.is_short_of_space.store(false, Ordering::Relaxed);
    rig.storage.set(Fate::Served);
    node.caught_up().await;
    assert_eq!(rig.restored().await, node.state().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_that_rots_on_disk_is_reported_and_not_archived() {
    let rig = Rig::new();
    let node = rig.start("data").await;
    node.caught_up().await;
    node.put("k", "a value that will rot").await;
    drop(node.store.checkpoint().await.expect("flushed"));
    let files = std::fs::read_dir(rig.path("data/db-000001"))
        .expect("a folder")
        .flatten()
        .map(|file| file.path());
    for table in files.filter(|path| path.extension().is_some_and(|extension| extension == "sst")) {
        let bytes = std::fs::read(&table).expect("a table");
        if let Some(place) = bytes.windows(8).position(|bytes| bytes == b"will rot") {
            let file = std::fs::OpenOptions::new().write(true).open(table).expect("writable");
            std::os::unix::fs::FileExt::write_all_at(&file, b"W", place as u64).expect("written");
        }
    }
    rig.clock.advance(DAY);
    node.reports("the store is damaged").await;
    node.caught_up().await;
    assert_eq!(rig.storage.paths("/snapshots/").len(), 1);
    assert_eq!(rig.restored().await["k"].1, "a value that will rot");
}
