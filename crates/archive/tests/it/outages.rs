//! Tests that the log is retained within its limits while the object store is unavailable or full,
//! and that any resulting gap is reported.

use std::{collections::HashSet, time::Duration};

use kvstore_archive::ArchiveError;
use kvstore_embedded::EmbeddedConfig;
use kvstore_storage::Clock as _;
use kvstore_testkit::until;

use crate::{
    harness::{ArchiveHarness, DAY, DEADLINE, run_check},
    storage::RequestBehavior,
};

/// Starts an archive and then restarts three times during an outage. Each startup creates a log
/// file, which leaves three unarchived files.
async fn restart_during_an_outage(harness: &ArchiveHarness) {
    let node = harness.start("data").await;
    node.put("archived", "v").await;
    assert!(node.stop(DEADLINE).await);
    harness.storage.set_behavior(RequestBehavior::Rejected);
    for key in ["a", "b", "c"] {
        harness.clock.advance(Duration::from_secs(10));
        let node = harness.start("data").await;
        node.put(key, "v").await;
        node.wait_for_problem("the storage refuses").await;
        assert!(!node.stop(Duration::ZERO).await, "the shutdown should report unarchived writes");
    }
    harness.clock.advance(Duration::from_secs(10));
}

#[tokio::test(flavor = "multi_thread")]
async fn startup_does_not_purge_unarchived_log() {
    let harness = ArchiveHarness::new();
    restart_during_an_outage(&harness).await;
    let node = harness.start("data").await;
    harness.storage.set_behavior(RequestBehavior::Served);
    node.wait_until_archived().await;
    assert_eq!((node.health().problem, harness.storage.paths("/gaps/")), (None, Vec::new()));
    assert_eq!(harness.restored().await, node.state().await);
    assert!(node.stop(DEADLINE).await);
    let _node = harness.start("data").await;
    until("the archived log is purged", async || harness.log_file_count("data") == 1).await;
}

/// If a restart reset the lag, a server that restarts often would never trigger the alert.
#[tokio::test(flavor = "multi_thread")]
async fn lag_is_measured_from_the_first_unarchived_write_across_restarts() {
    let harness = ArchiveHarness::new();
    restart_during_an_outage(&harness).await;
    harness.clock.advance(DAY / 2);
    let node = harness.start("data").await;
    node.wait_for_problem("the storage refuses").await;
    assert!(
        node.health().lag > DAY / 2,
        "the lag should be derived from the locally saved position"
    );
    harness.storage.set_policy(|operation, _| {
        if operation == "put" { RequestBehavior::Rejected } else { RequestBehavior::Served }
    });
    until("the archive is listed", async || node.health().restorable_since.is_some()).await;
    assert!(node.health().lag > DAY / 2, "the lag should be derived from the archive listing");
    assert!(!node.stop(Duration::ZERO).await);

    // Now let the unarchived log be purged. The archiver then skips to the end of the log, which
    // leaves a gap with no snapshot after it.
    drop(
        harness
            .open(&EmbeddedConfig { archive_retention_bytes: None, ..harness.config("data") })
            .await,
    );
    until("the log is purged", async || harness.log_file_count("data") == 1).await;
    harness.storage.set_policy(|operation, path| {
        if operation == "put" && path.contains("/snapshots/") {
            RequestBehavior::Rejected
        } else {
            RequestBehavior::Served
        }
    });
    for _ in 0..2 {
        let node = harness.start("data").await;
        until("the gap is marked", async || {
            !harness.storage.paths("/gaps/").is_empty()
                && node.health().problem.is_some_and(|problem| problem.contains("refuses"))
        })
        .await;
        assert!(node.health().lag > DAY / 2, "{:?}", node.health());
        assert!(!node.stop(Duration::ZERO).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_retries_only_after_the_object_store_has_responded() {
    let harness = ArchiveHarness::new();
    let node = harness.start("data").await;
    node.put("k", "v").await;
    let last = node.state().await;
    assert!(node.stop(DEADLINE).await);
    let mut seen = HashSet::new();
    harness.storage.set_policy(move |operation, path| {
        if operation == "get" && seen.insert(path.to_owned()) {
            RequestBehavior::Rejected
        } else {
            RequestBehavior::Served
        }
    });
    assert_eq!(harness.restored().await, last);
    harness.storage.set_behavior(RequestBehavior::Rejected);
    harness.storage.take_requests();
    assert!(matches!(
        harness.restored_from(&harness.storage, None).await,
        Err(ArchiveError::Storage(_))
    ));
    assert_eq!(harness.storage.take_requests().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn log_is_not_retained_if_archiving_is_disabled_or_disk_is_low() {
    let without_archiving = |config| EmbeddedConfig { archive_retention_bytes: None, ..config };
    let with_low_disk_space = |config| EmbeddedConfig { min_free_space_bytes: u64::MAX, ..config };
    for (change, keeps_archive_file) in
        [(&without_archiving as &dyn Fn(_) -> _, false), (&with_low_disk_space, true)]
    {
        let harness = ArchiveHarness::new();
        restart_during_an_outage(&harness).await;
        assert!(harness.log_file_count("data") >= 3);
        let store = harness.open(&change(harness.config("data"))).await;
        until("the log shrinks", async || harness.log_file_count("data") == 1).await;
        assert_eq!(harness.path("data/ARCHIVE").exists(), keeps_archive_file);
        drop(store);

        harness.storage.set_behavior(RequestBehavior::Served);
        let node = harness.start("data").await;
        node.wait_until_archived().await;
        assert_eq!(harness.restored().await, node.state().await);
        let report = run_check(&harness.storage).await;
        assert!(
            report.findings.is_empty() && report.notes.concat().contains("has a gap"),
            "{report:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn full_object_store_causes_a_reported_gap_instead_of_a_full_disk() {
    let harness = ArchiveHarness::new();
    let node = harness
        .start_with(&EmbeddedConfig { archive_retention_bytes: Some(0), ..harness.config("data") })
        .await;
    node.put("before", "v").await;
    let last_archived = format!("(revision {})", node.store.applied_revision());
    node.wait_until_archived().await;
    harness.clock.advance(Duration::from_secs(10));
    let (before, time_before) = (node.state().await, harness.clock.now());
    harness.storage.set_policy(|operation, _| {
        if ["put", "part"].contains(&operation) {
            RequestBehavior::Rejected
        } else {
            RequestBehavior::Served
        }
    });
    harness.clock.advance(Duration::from_secs(10));
    // Write until the first log file is closed and its records are flushed to SST files.
    for written in 0.. {
        node.put("large", vec![0; 4 << 20]).await;
        assert!(written < 100, "the log grows beyond its limit");
        if !harness.path("data/db-000001/wal/0000000001.log").exists() {
            break;
        }
    }
    node.wait_for_problem("has a gap").await;
    node.wait_for_problem("the storage refuses").await;
    let time_in_gap = harness.clock.now().plus_seconds(1);
    harness.clock.advance(Duration::from_secs(10));
    node.put("after", "v").await;

    // Let the object store accept log uploads again, but not snapshots yet.
    harness.storage.set_policy(|operation, path| {
        if operation == "put" && path.contains("/snapshots/") {
            RequestBehavior::Stalled
        } else {
            RequestBehavior::Served
        }
    });
    until("the gap is marked", async || !harness.storage.paths("/gaps/").is_empty()).await;
    let health = node.health();
    assert!(!health.lag.is_zero() && health.restorable_since.is_none(), "{health:?}");
    let error = harness
        .restored_from(&harness.storage, None)
        .await
        .expect_err("the newest writes cannot be restored");
    assert!(
        matches!(&error, ArchiveError::Incomplete(text) if text.contains("has a gap") && text.contains(&last_archived)),
        "{error}"
    );

    harness.storage.set_behavior(RequestBehavior::Served);
    node.wait_until_archived().await;
    until("the health problem is resolved", async || node.health().problem.is_none()).await;
    assert_eq!(harness.restored().await, node.state().await);
    let report = run_check(&harness.storage).await;
    assert!(report.findings.is_empty() && report.ranges.len() == 2, "{report:?}");
    // The archive does not know the time of the first lost write, so it cannot rule out that even
    // `time_before` is in the gap. Both times are therefore rejected.
    for time in [time_before, time_in_gap] {
        assert!(
            matches!(harness.restored_at(time).await, Err(ArchiveError::Rejected(text)) if text.contains("has a gap"))
        );
    }
    assert_eq!(
        harness
            .restored_at(report.ranges[0].to.stamp)
            .await
            .expect("the last state before the gap is restorable"),
        before
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn hung_object_store_does_not_block_writes_startup_or_shutdown() {
    let harness = ArchiveHarness::new();
    assert!(harness.start("data").await.stop(DEADLINE).await);
    harness.storage.set_behavior(RequestBehavior::Stalled);
    let node = harness.start("data").await;
    node.put("k", "v").await;
    let last = node.state().await;
    assert!(!node.stop(Duration::from_millis(50)).await);
    harness.storage.set_behavior(RequestBehavior::Served);
    assert!(harness.start("data").await.stop(DEADLINE).await);
    assert_eq!(harness.restored().await, last);
}
