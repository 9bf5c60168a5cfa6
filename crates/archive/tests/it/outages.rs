//! A storage that is away or full: the log is held within its limits, and what is given up is reported.

use std::{collections::HashSet, time::Duration};

use kvstore_archive::ArchiveError;
use kvstore_embedded::EmbeddedConfig;
use kvstore_storage::Clock as _;

use crate::{
    rig::{DAY, DEADLINE, Rig, checked, until},
    storage::Fate,
};

/// Begins an archive, and leaves three files of log that it lacks: each start begins one.
async fn restart_during_an_outage(rig: &Rig) {
    let node = rig.start("data").await;
    node.put("archived", "v").await;
    assert!(node.stop(DEADLINE).await);
    rig.storage.set(Fate::Refused);
    for key in ["a", "b", "c"] {
        rig.clock.advance(Duration::from_secs(10));
        let node = rig.start("data").await;
        node.put(key, "v").await;
        node.reports("the storage refuses").await;
        assert!(!node.stop(Duration::ZERO).await, "the stop says that writes are missing");
    }
    rig.clock.advance(Duration::from_secs(10));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_purges_nothing_that_is_not_archived() {
    let rig = Rig::new();
    restart_during_an_outage(&rig).await;
    let node = rig.start("data").await;
    rig.storage.set(Fate::Served);
    node.caught_up().await;
    assert_eq!((node.health().problem, rig.storage.paths("/gaps/")), (None, Vec::new()));
    assert_eq!(rig.restored().await, node.state().await);
    assert!(node.stop(DEADLINE).await);
    let _node = rig.start("data").await;
    until("what is archived is purged", || rig.log_files("data") == 1).await;
}

/// Each start set it to 0, so a server that restarted often never raised the alert.
#[tokio::test(flavor = "multi_thread")]
async fn the_lag_is_counted_from_the_first_missing_write_also_after_a_start() {
    let rig = Rig::new();
    restart_during_an_outage(&rig).await;
    rig.clock.advance(DAY / 2);
    let node = rig.start("data").await;
    node.reports("the storage refuses").await;
    assert!(node.health().behind > DAY / 2, "by the note alone");
    rig.storage
        .decide(|operation, _| if operation == "put" { Fate::Refused } else { Fate::Served });
    until("the archive is listed", || node.health().restorable_since.is_some()).await;
    assert!(node.health().behind > DAY / 2, "by the listing");
    assert!(!node.stop(Duration::ZERO).await);

    // The log is all archived, after a gap that no snapshot has closed.
    drop(rig.open(&EmbeddedConfig { archive_hold_bytes: None, ..rig.config("data") }).await);
    until("the log is purged", || rig.log_files("data") == 1).await;
    rig.storage.decide(|operation, path| {
        if operation == "put" && path.contains("/snapshots/") {
            Fate::Refused
        } else {
            Fate::Served
        }
    });
    for _ in 0..2 {
        let node = rig.start("data").await;
        until("the gap is marked", || {
            !rig.storage.paths("/gaps/").is_empty()
                && node.health().problem.is_some_and(|problem| problem.contains("refuses"))
        })
        .await;
        assert!(node.health().behind > DAY / 2, "{:?}", node.health());
        assert!(!node.stop(Duration::ZERO).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_outlasts_a_short_outage_and_does_not_wait_for_a_storage_that_never_answered() {
    let rig = Rig::new();
    let node = rig.start("data").await;
    node.put("k", "v").await;
    let last = node.state().await;
    assert!(node.stop(DEADLINE).await);
    let mut seen = HashSet::new();
    rig.storage.decide(move |operation, path| {
        if operation == "get" && seen.insert(path.to_owned()) {
            Fate::Refused
        } else {
            Fate::Served
        }
    });
    assert_eq!(rig.restored().await, last);
    rig.storage.set(Fate::Refused);
    rig.storage.take_requests();
    assert!(matches!(rig.restored_from(&rig.storage, None).await, Err(ArchiveError::Storage(_))));
    assert_eq!(rig.storage.take_requests().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_is_not_held_after_archiving_was_switched_off_or_below_the_floor() {
    let off = |config| EmbeddedConfig { archive_hold_bytes: None, ..config };
    let full = |config| EmbeddedConfig { free_space_floor_bytes: u64::MAX, ..config };
    for (change, keeps_note) in [(&off as &dyn Fn(_) -> _, false), (&full, true)] {
        let rig = Rig::new();
        restart_during_an_outage(&rig).await;
        assert!(rig.log_files("data") >= 3);
        let store = rig.open(&change(rig.config("data"))).await;
        until("the log shrinks", || rig.log_files("data") == 1).await;
        assert_eq!(rig.path("data/ARCHIVE").exists(), keeps_note);
        drop(store);

        rig.storage.set(Fate::Served);
        let node = rig.start("data").await;
        node.caught_up().await;
        assert_eq!(rig.restored().await, node.state().await);
        let report = checked(&rig.storage).await;
        assert!(
            report.findings.is_empty() && report.notes.concat().contains("has a gap"),
            "{report:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_storage_does_not_fill_the_disk_and_its_gap_is_reported_and_closed() {
    let rig = Rig::new();
    let node =
        rig.start_with(&EmbeddedConfig { archive_hold_bytes: Some(0), ..rig.config("data") }).await;
    node.put("before", "v").await;
    node.caught_up().await;
    rig.clock.advance(Duration::from_secs(10));
    let (before, time_before) = (node.state().await, rig.clock.now());
    rig.storage.decide(|operation, _| {
        if ["put", "part"].contains(&operation) { Fate::Refused } else { Fate::Served }
    });
    rig.clock.advance(Duration::from_secs(10));
    // Until the first file of the log is closed, and its records are in tables.
    for written in 0.. {
        node.put("large", vec![0; 4 << 20]).await;
        assert!(written < 100, "the log grows beyond its limit");
        if !rig.path("data/db-000001/wal/0000000001.log").exists() {
            break;
        }
    }
    node.reports("has a gap").await;
    node.reports("the storage refuses").await;
    let time_in_gap = rig.clock.now().plus_seconds(1);
    rig.clock.advance(Duration::from_secs(10));
    node.put("after", "v").await;

    // The storage takes the log again, and no snapshot yet.
    rig.storage.decide(|operation, path| {
        if operation == "put" && path.contains("/snapshots/") {
            Fate::Stalled
        } else {
            Fate::Served
        }
    });
    until("the gap is marked", || !rig.storage.paths("/gaps/").is_empty()).await;
    let health = node.health();
    assert!(!health.behind.is_zero() && health.restorable_since.is_none(), "{health:?}");
    let refused = rig
        .restored_from(&rig.storage, None)
        .await
        .expect_err("the newest writes can't be restored");
    assert!(
        matches!(&refused, ArchiveError::Incomplete(text) if text.contains("has a gap") && text.contains("(revision 1)")),
        "{refused}"
    );

    rig.storage.set(Fate::Served);
    node.caught_up().await;
    until("health is well again", || node.health().problem.is_none()).await;
    assert_eq!(rig.restored().await, node.state().await);
    let report = checked(&rig.storage).await;
    assert!(report.findings.is_empty() && report.spans.len() == 2, "{report:?}");
    // The archive does not know when the first lost write came.
    for time in [time_before, time_in_gap] {
        assert!(
            matches!(rig.restored_at(time).await, Err(ArchiveError::Refused(text)) if text.contains("has a gap"))
        );
    }
    assert_eq!(
        rig.restored_at(report.spans[0].to.stamp).await.expect("the end before the gap"),
        before
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_storage_that_hangs_holds_up_no_write_no_start_and_no_stop() {
    let rig = Rig::new();
    assert!(rig.start("data").await.stop(DEADLINE).await);
    rig.storage.set(Fate::Stalled);
    let node = rig.start("data").await;
    node.put("k", "v").await;
    let last = node.state().await;
    assert!(!node.stop(Duration::from_millis(50)).await);
    rig.storage.set(Fate::Served);
    assert!(rig.start("data").await.stop(DEADLINE).await);
    assert_eq!(rig.restored().await, last);
}
