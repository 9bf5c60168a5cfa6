//! Tests for the Raft log. They cover retention, the errors that watchers get after a purge, and a
//! gap between the storage engine and the log.

use std::{fs, path::Path, sync::Arc, time::Duration};

use kvstore_cluster::bootstrap_cluster;
use kvstore_conformance::data_dirs::copy_dir;
use kvstore_embedded::{ChangeRetention, identify, open_embedded};
use kvstore_storage::{OpenError, Store, StoreError, SystemClock};
use kvstore_testkit::until;
use kvstore_types::{FeedCursor, FeedQuery, Item, Key, Mutation, Projection, WriteBatch};

use crate::{
    cluster::put,
    cluster_harness::{ClusterHarness, NodeOptions, retry_while_in_use, url},
    valve::{Valve, ValveFlow},
};

/// The size at which a log file is closed.
pub(crate) const FILE_MIB: usize = 64;

pub(crate) fn retain_no_changes(launch: &mut NodeOptions) {
    launch.config.change_retention = ChangeRetention { bytes: 0, age: Duration::ZERO };
}

pub(crate) fn single_node(launch: &mut NodeOptions) {
    launch.membership.nodes = vec![launch.url.clone()];
}

/// Initializes the first node's directory as a new cluster that contains `entries`.
pub(crate) async fn bootstrap_with(
    harness: &ClusterHarness,
    entries: impl Iterator<Item = (String, String)>,
) {
    let store =
        open_embedded(&harness.config(0), Arc::new(SystemClock::default())).expect("a store");
    for (key, value) in entries {
        store.write(put(&key, &value)).await.expect("a write");
    }
    store.shutdown().await.expect("stopped");
    drop(store);
    retry_while_in_use(|| bootstrap_cluster(&harness.config(0), &url(0)))
        .await
        .expect("a bootstrapped cluster");
}

/// Writes `mib` MiB of log while adding almost no data.
pub(crate) async fn write_log(harness: &ClusterHarness, node: usize, mib: usize) {
    let value = "0".repeat(1 << 20);
    for _ in 0..mib {
        harness.write(node, "ballast", &value).await;
    }
}

fn changes_after(after: FeedCursor) -> FeedQuery {
    FeedQuery { after, prefix: "watched".into(), limit: 1, projection: Projection::Header }
}

/// Returns whether the node reports that the changes after `cursor` have been purged.
pub(crate) async fn is_purged(node: &Arc<dyn Store>, cursor: FeedCursor) -> bool {
    matches!(
        node.read_changes(changes_after(cursor), Duration::ZERO).await,
        Err(StoreError::Purged)
    )
}

/// Lists the file names in `dir` that start with `prefix`.
pub(crate) fn file_names(dir: &Path, prefix: &str) -> Vec<String> {
    let file_names = fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|file| file.file_name().to_string_lossy().into_owned());
    file_names.filter(|name| name.starts_with(prefix)).collect()
}

fn log_mib(harness: &ClusterHarness, node: usize) -> u64 {
    let files = fs::read_dir(harness.data(node).join("raft")).expect("a log").flatten();
    files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum::<u64>() >> 20
}

/// The watcher must not silently continue with the next change.
#[tokio::test(flavor = "multi_thread")]
async fn watcher_gets_purged_error_when_its_node_installs_snapshot() {
    let (mut harness, valve) = (ClusterHarness::empty(), Valve::new(ValveFlow::Open));
    for node in 0..3 {
        let through_valve = |launch: &mut NodeOptions| {
            retain_no_changes(launch);
            launch.membership.connect =
                valve.wrap(&launch.membership.connect, move |to| node == 2 || to == url(2));
        };
        harness.start_with(node, through_valve).await;
    }
    harness.write(2, "first", "1").await;
    valve.set(ValveFlow::Cut);
    let (watcher, cursor) =
        (Arc::clone(harness.node(2)), harness.node(2).changes_end().await.expect("a cursor"));
    let waiting = tokio::spawn(async move {
        watcher.read_changes(changes_after(cursor), Duration::from_secs(300)).await
    });
    harness.write(0, "watched/missed", "1").await;
    write_log(&harness, 0, FILE_MIB + 16).await;
    until("the other nodes have purged that part of the log", async || {
        is_purged(harness.node(0), cursor).await && is_purged(harness.node(1), cursor).await
    })
    .await;
    valve.set(ValveFlow::Open);
    assert_eq!(harness.read(2, "watched/missed").await.as_deref(), Some("1"));
    let after_snapshot = harness.node(2).changes_end().await.expect("a cursor");
    harness.write(0, "watched/next", "1").await;
    let result = waiting.await.expect("no panic").map(|page| page.value.events);
    assert!(matches!(result, Err(StoreError::Purged)), "{result:?}");
    let next = harness
        .node(2)
        .read_changes(changes_after(after_snapshot), Duration::from_secs(60))
        .await
        .expect("a new cursor should work");
    assert_eq!(next.value.events.len(), 1);
}

/// Purged files must stop counting toward the retention limit immediately. Otherwise an idle node
/// would purge one more file in each round.
#[tokio::test(flavor = "multi_thread")]
async fn retained_changes_survive_idle_period() {
    let mut harness = ClusterHarness::empty();
    bootstrap_with(&harness, [("first".into(), "1".into())].into_iter()).await;
    harness.start_with(0, single_node).await;
    write_log(&harness, 0, FILE_MIB + 8).await;
    let cursor = harness.node(0).changes_end().await.expect("a cursor");
    write_log(&harness, 0, FILE_MIB).await;
    harness.stop(0).await;
    let keep_less = |launch: &mut NodeOptions| {
        single_node(launch);
        launch.config.change_retention.bytes = 68 << 20;
    };
    harness.start_with(0, keep_less).await;
    until("the oldest file is deleted without another write", async || {
        log_mib(&harness, 0) < 2 * FILE_MIB as u64
    })
    .await;
    // No event confirms that nothing more is purged, so wait for three retention rounds.
    let purged = tokio::time::timeout(
        Duration::from_secs(3),
        until("never", async || is_purged(harness.node(0), cursor).await),
    );
    assert!(
        purged.await.is_err(),
        "the last 64 MiB of changes were purged although 68 MiB should be retained"
    );
}

/// Copies a node's database and then makes the node purge newer entries from its log. Restarts the
/// node with the old copy and returns the startup error.
async fn startup_error_with_older_database(
    harness: &mut ClusterHarness,
    change: impl Fn(&mut NodeOptions),
) -> String {
    let (database, older) =
        (harness.data(0).join("db-000001"), harness.data(0).with_extension("older"));
    harness.write(0, "key", "old").await;
    harness.stop(0).await;
    retry_while_in_use(|| identify(&harness.data(0))).await.expect("the node should have stopped");
    copy_dir(&database, &older).expect("copied");
    harness.start_with(0, &change).await;
    let cursor = harness.node(0).changes_end().await.expect("a cursor");
    harness.write(0, "key", "new").await;
    // The shutdown flushes the write to SST files. The startup begins a new log file, so the file
    // that contains the write can be purged.
    harness.stop(0).await;
    harness.start_with(0, &change).await;
    harness.write(0, "later", "1").await;
    let files = || {
        file_names(&harness.data(0).join("raft"), "")
            .into_iter()
            .filter(|name| name.ends_with(".log"))
            .count()
    };
    until("the old log has been purged", async || {
        is_purged(harness.node(0), cursor).await && files() == 1
    })
    .await;
    harness.stop(0).await;
    retry_while_in_use(|| identify(&harness.data(0))).await.expect("the node should have stopped");
    fs::remove_dir_all(&database).expect("removable");
    fs::rename(&older, &database).expect("restored");
    let error = harness
        .try_start(0, change)
        .await
        .expect_err("a node with a gap in its data must not start");
    assert!(matches!(error, OpenError::Incomplete(_)), "{error:?}");
    error.to_string()
}

/// If the node started, it would report itself as healthy and serve stale values.
#[tokio::test(flavor = "multi_thread")]
async fn member_with_database_older_than_its_log_does_not_start() {
    let error = startup_error_with_older_database(
        &mut ClusterHarness::with_three_nodes().await,
        retain_no_changes,
    )
    .await;
    assert!(
        error.contains("empty its data directory")
            && error.contains("Never restore a member's disk"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn sole_node_is_not_advised_to_empty_its_directory() {
    let mut harness = ClusterHarness::empty();
    bootstrap_with(&harness, [("first".into(), "1".into())].into_iter()).await;
    harness.start_with(0, single_node).await;
    let single_node_without_retention = |launch: &mut NodeOptions| {
        single_node(launch);
        retain_no_changes(launch);
    };
    let error =
        startup_error_with_older_database(&mut harness, single_node_without_retention).await;
    assert!(
        error.contains("leave its data directory unchanged") && !error.contains("empty"),
        "{error}"
    );
}

/// Retaining changes for watchers must not fill the disk.
#[tokio::test(flavor = "multi_thread")]
async fn node_low_on_disk_space_purges_retained_changes() {
    let mut harness = ClusterHarness::with_three_nodes().await;
    let cursor = harness.node(2).changes_end().await.expect("a cursor");
    harness.write(2, "key", "1").await;
    harness.stop(2).await;
    harness.start_with(2, |launch| launch.config.min_free_space_bytes = u64::MAX).await;
    harness.write(0, "key", "2").await;
    until("the node has purged the changes", async || is_purged(harness.node(2), cursor).await)
        .await;
    assert!(
        !is_purged(harness.node(0), cursor).await,
        "a node with enough disk space must retain the changes"
    );
}

/// The leader must consider its followers' disks too. Otherwise it would keep writing until they
/// had no space left even for a delete.
#[tokio::test(flavor = "multi_thread")]
async fn majority_low_on_disk_space_accepts_only_deletes() {
    let mut harness = ClusterHarness::with_three_nodes().await;
    let leader = harness.leader().await;
    let others: Vec<_> = (0..3).filter(|node| *node != leader).collect();
    for node in &others {
        harness.stop(*node).await;
        harness.start_with(*node, |launch| launch.config.min_free_space_bytes = u64::MAX).await;
    }
    let is_rejected = async || matches!(harness.node(leader).write(put("key", "1")).await, Err(error) if error.to_string().contains("2 of the cluster's 3"));
    until("puts are rejected", is_rejected).await;
    let delete = Item {
        key: Key::new("first").expect("a key"),
        mutation: Mutation::Delete,
        condition: None,
    };
    let delete = Arc::new(WriteBatch::one(delete, None));
    until("a delete is accepted", async || {
        harness.node(leader).write(Arc::clone(&delete)).await.is_ok()
    })
    .await;
    harness.stop(others[0]).await;
    harness.start(others[0]).await;
    harness.write(leader, "key", "2").await;
}
