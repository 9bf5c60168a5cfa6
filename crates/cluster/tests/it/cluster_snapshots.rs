//! Copies of a node's data for a new node: under writes, over links that break, and with damage at either end.

use std::{fs, os::unix::fs::FileExt as _, sync::Arc, time::Duration};

use kvstore_storage::{MembershipChange, StoreState};
use kvstore_types::{Consistency, Key, Projection};
use tokio::task::JoinSet;

use crate::{
    cluster_harness::{ClusterHarness, NodeOptions, until, url},
    log::{
        FILE_MIB, bootstrap_with, file_names, is_purged, retain_no_changes, single_node, write_log,
    },
    valve::{Flow, Valve},
};

const VALUES: u64 = 16;
/// The transfer has begun by then, and is far from its end.
const SLOW: Flow = Flow::SlowAfter(3 << 20);

/// A mebibyte that compression leaves as it is.
fn value(number: u64) -> String {
    let mut state = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let letter = |_| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        char::from(b'0' + (state >> 58) as u8)
    };
    (0..1 << 20).map(letter).collect()
}

async fn store_with_values() -> ClusterHarness {
    let harness = ClusterHarness::empty();
    bootstrap_with(&harness, (0..VALUES).map(|number| (format!("cold/{number}"), value(number))))
        .await;
    harness
}

/// Starts the node with the data and an empty one, and has the first take in the second, for as long as what is given lives.
async fn add_second(harness: &mut ClusterHarness, valve: &Valve) -> JoinSet<()> {
    let first = |launch: &mut NodeOptions| {
        single_node(launch);
        retain_no_changes(launch);
        launch.membership.connect = valve.wrap(&launch.membership.connect, |to| to == url(1));
    };
    harness.start_with(0, first).await;
    // Without a way to the first node, it can't offer it a link around the valve.
    harness
        .start_with(1, |launch| {
            launch.membership.connect =
                Valve::new(Flow::Cut).wrap(&launch.membership.connect, |_| true)
        })
        .await;
    let (leader, mut adding) = (Arc::clone(harness.node(0)), JoinSet::new());
    adding.spawn(async move {
        while leader
            .change_members(MembershipChange::Add { url: url(1), replaces: None })
            .await
            .is_err()
        {
            kvstore_testkit::pause().await;
        }
    });
    adding
}

fn received(harness: &ClusterHarness) -> Vec<String> {
    file_names(&harness.data(1).join("checkpoints"), "received-")
}

async fn expect_values_from_one_snapshot(harness: &ClusterHarness) {
    for number in 0..VALUES {
        assert!(
            harness.read(1, &format!("cold/{number}")).await == Some(value(number)),
            "value {number} differs"
        );
    }
    let current = fs::read_to_string(harness.data(1).join("CURRENT")).expect("readable");
    assert_eq!(
        current.lines().next(),
        Some("db-000002"),
        "each copy that is installed has the next number"
    );
}

/// The log after the copy was purged meanwhile, so the next copy began, and under steady writes none was the last.
#[tokio::test(flavor = "multi_thread")]
async fn log_is_retained_during_snapshot_transfer() {
    let (mut harness, valve) = (store_with_values().await, Valve::new(SLOW));
    let _adding = add_second(&mut harness, &valve).await;
    until("a copy is under way", async || !received(&harness).is_empty()).await;
    let cursor = harness.node(0).changes_end().expect("a cursor");
    write_log(&harness, 0, FILE_MIB + 24).await;
    // Nothing tells that the log is not purged: it has three rounds for that.
    let purged = tokio::time::timeout(
        Duration::from_secs(3),
        until("never", async || is_purged(harness.node(0), cursor).await),
    );
    assert!(purged.await.is_err(), "the entries after the copy are gone");
    valve.set(Flow::Open);
    expect_values_from_one_snapshot(&harness).await;
    until("the log is let go", async || is_purged(harness.node(0), cursor).await).await;
}

/// Each stayed until the next start.
#[tokio::test(flavor = "multi_thread")]
async fn interrupted_transfers_leave_no_files() {
    let (mut harness, valve) = (store_with_values().await, Valve::new(SLOW));
    let _adding = add_second(&mut harness, &valve).await;
    let mut broken = Vec::new();
    for _ in 0..2 {
        until("the next copy is under way", async || {
            received(&harness).iter().any(|name| !broken.contains(name))
        })
        .await;
        assert!(
            received(&harness).iter().all(|name| !broken.contains(name)),
            "{:?} after {broken:?} broke off",
            received(&harness)
        );
        broken.extend(received(&harness));
        valve.set(Flow::Cut);
        until("the sender removes its copy", async || {
            file_names(&harness.data(0).join("checkpoints"), "").is_empty()
        })
        .await;
        valve.set(SLOW);
    }
    valve.set(Flow::Open);
    expect_values_from_one_snapshot(&harness).await;
    assert_eq!(received(&harness), [""; 0]);
}

/// The new node got the same rotten block, and so did each one after it.
#[tokio::test(flavor = "multi_thread")]
async fn leader_with_corrupt_file_sends_no_snapshot_and_reports_it() {
    let mut harness = ClusterHarness::empty();
    // A single table: no compaction meets the damage first.
    bootstrap_with(&harness, [("cold".to_owned(), value(0))].into_iter()).await;
    corrupt_large_value(&harness);
    let _adding = add_second(&mut harness, &Valve::new(Flow::Open)).await;
    let has_snapshot = || file_names(&harness.data(1), "db-") != ["db-000001"];
    until("the copy is verified or installed", async || {
        has_snapshot() || harness.node(0).status().state == StoreState::Corrupt
    })
    .await;
    assert!(!has_snapshot(), "the new node has installed it");
}

/// It kept the lead and called itself healthy, while no node could write that key.
#[tokio::test(flavor = "multi_thread")]
async fn member_that_reads_corrupt_data_reports_it() {
    let mut harness = ClusterHarness::empty();
    bootstrap_with(&harness, [("cold".to_owned(), value(0))].into_iter()).await;
    corrupt_large_value(&harness);
    harness.start_with(0, single_node).await;
    let key = Key::new("cold").expect("a key");
    until("a read has met the damage", async || {
        harness
            .node(0)
            .read(&key, Projection::Full, Consistency::Linearizable)
            .await
            .expect_err("it is damaged");
        harness.node(0).status().state == StoreState::Corrupt
    })
    .await;
}

fn corrupt_large_value(harness: &ClusterHarness) {
    let files = fs::read_dir(harness.data(0).join("db-000001"))
        .expect("a database")
        .flatten()
        .map(|file| file.path());
    let blob = files
        .filter(|path| path.extension().is_some_and(|extension| extension == "blob"))
        .min()
        .expect("a file of large values");
    fs::File::options()
        .write(true)
        .open(blob)
        .and_then(|file| file.write_all_at(b"~", 500_000))
        .expect("writable");
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_corrupted_in_transit_is_resent() {
    let (mut harness, valve) = (store_with_values().await, Valve::new(Flow::FlipAt(5_500_000)));
    let _adding = add_second(&mut harness, &valve).await;
    expect_values_from_one_snapshot(&harness).await;
    assert_eq!(valve.flow(), Flow::Open, "a byte was flipped");
    assert_ne!(harness.node(0).status().state, StoreState::Corrupt, "the sender is sound");
}
