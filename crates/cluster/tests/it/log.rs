//! The log of a cluster's node: what is kept of it, what listeners are answered once it is gone, and tables that do not meet it.

use std::{fs, path::Path, sync::Arc, time::Duration};

use kvstore_cluster::begin_cluster;
use kvstore_conformance::data_dirs::copy_dir;
use kvstore_embedded::{ChangesKept, identify, open_embedded};
use kvstore_storage::{OpenError, Store, StoreError, SystemClock};
use kvstore_types::{FeedCursor, FeedQuery, Item, Key, Mutation, Projection, WriteBatch};

use crate::{
    cluster::put,
    rig::{Launch, Rig, once_free, until, url},
    valve::{Flow, Valve},
};

/// A log file is closed at this size.
pub(crate) const FILE_MIB: usize = 64;

pub(crate) fn keep_nothing(launch: &mut Launch) {
    launch.config.changes_kept = ChangesKept { bytes: 0, age: Duration::ZERO };
}

pub(crate) fn alone(launch: &mut Launch) {
    launch.membership.nodes = vec![launch.url.clone()];
}

/// Makes the first node's directory that of a cluster which begins with these entries.
pub(crate) async fn begin_with(rig: &Rig, entries: impl Iterator<Item = (String, String)>) {
    let store = open_embedded(&rig.config(0), Arc::new(SystemClock::default())).expect("a store");
    for (key, value) in entries {
        store.write(put(&key, &value)).await.expect("a write");
    }
    store.shutdown().await.expect("stopped");
    drop(store);
    once_free(|| begin_cluster(&rig.config(0), &url(0))).await.expect("the beginning of a cluster");
}

/// Writes so much log, and next to no data.
pub(crate) async fn write_log(rig: &Rig, node: usize, mib: usize) {
    let value = "0".repeat(1 << 20);
    for _ in 0..mib {
        rig.write(node, "ballast", &value).await;
    }
}

fn changes_after(after: FeedCursor) -> FeedQuery {
    FeedQuery { after, prefix: "watched".into(), limit: 1, projection: Projection::Header }
}

/// Whether a node answers that it does not have the changes after a cursor any more.
pub(crate) async fn is_gone(node: &Arc<dyn Store>, cursor: FeedCursor) -> bool {
    matches!(
        node.read_changes(changes_after(cursor), Duration::ZERO).await,
        Err(StoreError::Purged)
    )
}

/// The names in a folder that begin so.
pub(crate) fn names(folder: &Path, prefix: &str) -> Vec<String> {
    let names = fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .map(|file| file.file_name().to_string_lossy().into_owned());
    names.filter(|name| name.starts_with(prefix)).collect()
}

fn log_mib(rig: &Rig, node: usize) -> u64 {
    let files = fs::read_dir(rig.data(node).join("raft")).expect("a log").flatten();
    files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum::<u64>() >> 20
}

/// It went on with the next change and a valid cursor.
#[tokio::test(flavor = "multi_thread")]
async fn a_listener_whose_node_gets_a_copy_is_told_that_it_missed_changes() {
    let (mut rig, valve) = (Rig::empty(), Valve::new(Flow::Open));
    for node in 0..3 {
        let through_valve = |launch: &mut Launch| {
            keep_nothing(launch);
            launch.membership.connect =
                valve.on(&launch.membership.connect, move |to| node == 2 || to == url(2));
        };
        rig.start_with(node, through_valve).await;
    }
    rig.write(2, "first", "1").await;
    valve.set(Flow::Cut);
    let (listener, cursor) =
        (Arc::clone(rig.node(2)), rig.node(2).changes_end().expect("a cursor"));
    let waiting = tokio::spawn(async move {
        listener.read_changes(changes_after(cursor), Duration::from_secs(300)).await
    });
    rig.write(0, "watched/missed", "1").await;
    write_log(&rig, 0, FILE_MIB + 16).await;
    until("the others have given up that log", async || {
        is_gone(rig.node(0), cursor).await && is_gone(rig.node(1), cursor).await
    })
    .await;
    valve.set(Flow::Open);
    assert_eq!(rig.read(2, "watched/missed").await.as_deref(), Some("1"));
    let after_copy = rig.node(2).changes_end().expect("a cursor");
    rig.write(0, "watched/next", "1").await;
    let answer = waiting.await.expect("no panic").map(|page| page.value.events);
    assert!(matches!(answer, Err(StoreError::Purged)), "{answer:?}");
    let next = rig
        .node(2)
        .read_changes(changes_after(after_copy), Duration::from_secs(60))
        .await
        .expect("a new cursor serves");
    assert_eq!(next.value.events.len(), 1);
}

/// Each second one more file was given up, since it was deleted by the next write alone, and counted until then.
#[tokio::test(flavor = "multi_thread")]
async fn kept_changes_outlast_a_pause() {
    let mut rig = Rig::empty();
    begin_with(&rig, [("first".into(), "1".into())].into_iter()).await;
    rig.start_with(0, alone).await;
    write_log(&rig, 0, FILE_MIB + 8).await;
    let cursor = rig.node(0).changes_end().expect("a cursor");
    write_log(&rig, 0, FILE_MIB).await;
    rig.stop(0).await;
    let keep_less = |launch: &mut Launch| {
        alone(launch);
        launch.config.changes_kept.bytes = 68 << 20;
    };
    rig.start_with(0, keep_less).await;
    until("the oldest file is deleted, without a write", async || {
        log_mib(&rig, 0) < 2 * FILE_MIB as u64
    })
    .await;
    // Nothing tells that no more is given up: it has three rounds for that.
    let given_up = tokio::time::timeout(
        Duration::from_secs(3),
        until("never", async || is_gone(rig.node(0), cursor).await),
    );
    assert!(
        given_up.await.is_err(),
        "the changes of the last 64 MiB are gone, and 68 are to be kept"
    );
}

/// Restarts a node with the tables that it had before a part of its log was deleted, and gives the refusal.
async fn refusal_of_older_tables(rig: &mut Rig, change: impl Fn(&mut Launch)) -> String {
    let (tables, older) = (rig.data(0).join("db-000001"), rig.data(0).with_extension("older"));
    rig.write(0, "key", "old").await;
    rig.stop(0).await;
    once_free(|| identify(&rig.data(0))).await.expect("it has ended");
    copy_dir(&tables, &older).expect("copied");
    rig.start_with(0, &change).await;
    let cursor = rig.node(0).changes_end().expect("a cursor");
    rig.write(0, "key", "new").await;
    // A stop puts it into tables, and a start closes its file.
    rig.stop(0).await;
    rig.start_with(0, &change).await;
    rig.write(0, "later", "1").await;
    let files = || {
        names(&rig.data(0).join("raft"), "")
            .into_iter()
            .filter(|name| name.ends_with(".log"))
            .count()
    };
    until("the log has gone on", async || is_gone(rig.node(0), cursor).await && files() == 1).await;
    rig.stop(0).await;
    once_free(|| identify(&rig.data(0))).await.expect("it has ended");
    fs::remove_dir_all(&tables).expect("removable");
    fs::rename(&older, &tables).expect("put back");
    let refusal =
        rig.try_start(0, change).await.expect_err("a node with a hole in its data does not start");
    assert!(matches!(refusal, OpenError::Incomplete(_)), "{refusal:?}");
    refusal.to_string()
}

/// It started, called itself healthy, and served old values.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_tables_are_older_than_its_log_does_not_start() {
    let refusal = refusal_of_older_tables(&mut Rig::three().await, keep_nothing).await;
    assert!(
        refusal.contains("empty its data directory") && refusal.contains("Never put back"),
        "{refusal}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_node_is_not_advised_to_empty_its_directory() {
    let mut rig = Rig::empty();
    begin_with(&rig, [("first".into(), "1".into())].into_iter()).await;
    rig.start_with(0, alone).await;
    let alone_without_log = |launch: &mut Launch| {
        alone(launch);
        keep_nothing(launch);
    };
    let refusal = refusal_of_older_tables(&mut rig, alone_without_log).await;
    assert!(refusal.contains("keep its data directory") && !refusal.contains("empty"), "{refusal}");
}

/// It kept all that is kept for listeners until its disk was full.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_below_its_floor_gives_up_kept_changes() {
    let mut rig = Rig::three().await;
    let cursor = rig.node(2).changes_end().expect("a cursor");
    rig.write(2, "key", "1").await;
    rig.stop(2).await;
    rig.start_with(2, |launch| launch.config.free_space_floor_bytes = u64::MAX).await;
    rig.write(0, "key", "2").await;
    until("it has given them up", async || is_gone(rig.node(2), cursor).await).await;
    assert!(!is_gone(rig.node(0), cursor).await, "a node with room keeps them");
}

/// The leader looked at its own disk alone, and wrote until the others had no room for a delete either.
#[tokio::test(flavor = "multi_thread")]
async fn a_majority_below_its_floor_takes_deletes_alone() {
    let mut rig = Rig::three().await;
    let leader = rig.leader().await;
    let others: Vec<_> = (0..3).filter(|node| *node != leader).collect();
    for node in &others {
        rig.stop(*node).await;
        rig.start_with(*node, |launch| launch.config.free_space_floor_bytes = u64::MAX).await;
    }
    let is_refused = async || matches!(rig.node(leader).write(put("key", "1")).await, Err(error) if error.to_string().contains("2 of the cluster's 3"));
    until("puts are refused", is_refused).await;
    let delete = Item {
        key: Key::new("first").expect("a key"),
        mutation: Mutation::Delete,
        condition: None,
    };
    let delete = Arc::new(WriteBatch::one(delete, None));
    until("a delete is taken", async || rig.node(leader).write(Arc::clone(&delete)).await.is_ok())
        .await;
    rig.stop(others[0]).await;
    rig.start(others[0]).await;
    rig.write(leader, "key", "2").await;
}
