//! Tests that snapshots are atomic, upload each SST file only once, and never fill the local disk.

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use kvstore_archive::ArchiveError;
use kvstore_testkit::until;
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

use crate::{
    harness::{ArchiveHarness, DAY, DEADLINE, EntriesByKey, run_check},
    storage::RequestBehavior,
};

/// The mock object store records its state after each upload. Each of those states is what a crash
/// at that point would leave behind.
#[tokio::test(flavor = "multi_thread")]
async fn crash_after_any_request_leaves_no_partial_snapshot() {
    let harness = ArchiveHarness::new();
    harness.storage.take_states();
    let node = harness.start("data").await;
    let mut states = vec![EntriesByKey::new()];
    for day in 1..3 {
        node.wait_until_archived().await;
        // Stall the log uploads so that they are slower than the snapshot.
        harness.storage.set_policy(|operation, path| {
            if operation == "put" && path.contains("/log/") {
                RequestBehavior::Stalled
            } else {
                RequestBehavior::Served
            }
        });
        let files = harness.storage.paths("files/").len();
        node.put(&format!("day {day}"), "v").await;
        states.push(node.state().await);
        harness.clock.advance(DAY);
        until("files are uploaded", async || harness.storage.paths("files/").len() >= files + 3)
            .await;
        // Give a buggy archiver time to write the manifest too early. On a slow machine, this wait
        // may be too short to expose a bug, but it never causes a false failure.
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        harness.storage.set_behavior(RequestBehavior::Served);
        until("a snapshot", async || harness.storage.paths("/snapshots/").len() > day).await;
    }
    assert!(node.stop(DEADLINE).await);
    let mut reached = None;
    for storage in harness.storage.take_states() {
        match harness.restored_from(&storage, None).await {
            Err(ArchiveError::Empty(_)) if reached.is_none() => continue,
            restored => {
                let state_index =
                    states.iter().position(|state| state == restored.as_ref().expect("restorable"));
                assert!(
                    state_index.is_some() && state_index >= reached,
                    "the restored state went back from {reached:?} to {state_index:?}"
                );
                reached = state_index;
            }
        }
        assert_eq!(run_check(&storage).await.findings, [""; 0], "{:?}", storage.paths(""));
    }
    assert_eq!(reached, Some(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn large_sst_file_is_retried_on_failure_and_never_uploaded_again() {
    let harness = ArchiveHarness::new();
    let store = harness.open(&kvstore_embedded::EmbeddedConfig::new(harness.path("data"))).await;
    let mut large = vec![0; 17 << 20];
    StdRng::seed_from_u64(3).fill_bytes(&mut large);
    crate::harness::write(&*store, &[("large".into(), Some(large.into()))]).await;
    store.shutdown().await.expect("stopped");
    drop(store);
    let mut parts = 0;
    harness.storage.set_policy(move |operation, _| {
        parts += u32::from(operation == "part");
        if operation == "part" && parts == 3 {
            RequestBehavior::Rejected
        } else {
            RequestBehavior::Served
        }
    });
    let node = harness.start("data").await;
    node.wait_until_archived().await;
    assert!(
        harness
            .storage
            .take_requests()
            .iter()
            .filter(|(operation, _)| *operation == "part")
            .count()
            >= 7,
        "the multipart upload should have been started twice"
    );
    let stored: HashSet<_> = harness.storage.paths("files/").into_iter().collect();

    node.put("small", "v").await;
    harness.clock.advance(DAY);
    until("a second snapshot", async || harness.storage.paths("/snapshots/").len() == 2).await;
    let last = node.state().await;
    assert!(node.stop(DEADLINE).await);
    harness.restore_into(&harness.storage, "restored", None).await.expect("restorable");
    let node = harness.start("restored").await;
    until("a snapshot of the restored store", async || {
        harness.storage.paths("/snapshots/").len() == 3
    })
    .await;
    assert!(node.state().await == last);
    let is_reupload = |(operation, path): &(&str, String)| {
        *operation == "part" || *operation == "put" && stored.contains(path)
    };
    assert_eq!(harness.storage.take_requests().into_iter().find(is_reupload), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_is_aborted_on_low_disk_space_and_retried_later() {
    let harness = ArchiveHarness::new();
    let is_stalled = Arc::new(AtomicBool::new(false));
    let is_stalled_in_policy = Arc::clone(&is_stalled);
    harness.storage.set_policy(move |operation, path| {
        let stalls = operation == "put" && path.starts_with("files/");
        is_stalled_in_policy.fetch_or(stalls, Ordering::Relaxed);
        if stalls { RequestBehavior::Stalled } else { RequestBehavior::Served }
    });
    let node = harness.start("data").await;
    node.put("k", "v").await;
    until("an upload hangs", async || is_stalled.load(Ordering::Relaxed)).await;
    node.wait_for_problem("until the first snapshot is complete").await;
    let checkpoints = || {
        std::fs::read_dir(harness.path("data/checkpoints"))
            .expect("a directory")
            .flatten()
            .map(|entry| entry.path())
            .collect::<Vec<_>>()
    };
    let held = checkpoints().pop().expect("a checkpoint");
    node.is_short_of_space.store(true, Ordering::Relaxed);
    node.wait_for_problem("the snapshot was postponed").await;
    assert!(!held.exists());

    node.is_short_of_space.store(false, Ordering::Relaxed);
    harness.storage.set_behavior(RequestBehavior::Served);
    node.wait_until_archived().await;
    assert_eq!(harness.restored().await, node.state().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_sst_file_is_reported_and_not_archived() {
    let harness = ArchiveHarness::new();
    let node = harness.start("data").await;
    node.wait_until_archived().await;
    node.put("k", "a value that will rot").await;
    drop(node.store.maintenance().expect("local data").checkpoint().await.expect("flushed"));
    let files = std::fs::read_dir(harness.path("data/db-000001"))
        .expect("a directory")
        .flatten()
        .map(|file| file.path());
    for sst_file in
        files.filter(|path| path.extension().is_some_and(|extension| extension == "sst"))
    {
        let bytes = std::fs::read(&sst_file).expect("an SST file");
        if let Some(offset) = bytes.windows(8).position(|bytes| bytes == b"will rot") {
            let file = std::fs::OpenOptions::new().write(true).open(sst_file).expect("writable");
            std::os::unix::fs::FileExt::write_all_at(&file, b"W", offset as u64).expect("written");
        }
    }
    harness.clock.advance(DAY);
    node.wait_for_problem("the store is corrupt").await;
    node.wait_until_archived().await;
    assert_eq!(harness.storage.paths("/snapshots/").len(), 1);
    assert_eq!(harness.restored().await["k"].1, "a value that will rot");
}
