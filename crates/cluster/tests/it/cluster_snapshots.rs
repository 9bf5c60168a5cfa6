//! Tests for snapshot transfers to a new node, with concurrent writes, broken connections, and
//! corruption at either end.

use std::{fs, os::unix::fs::FileExt as _, sync::Arc, time::Duration};

use kvstore_storage::{MembershipChange, StoreState};
use kvstore_testkit::until;
use kvstore_types::{Consistency, Key, Projection};
use tokio::task::JoinSet;

use crate::{
    cluster_harness::{ClusterHarness, NodeOptions, url},
    log::{
        FILE_MIB, bootstrap_with, file_names, is_purged, retain_no_changes, single_node, write_log,
    },
    valve::{Valve, ValveFlow},
};

const VALUES: u64 = 16;
/// Slows the connection down after the transfer has started but long before it ends.
const SLOW: ValveFlow = ValveFlow::SlowAfter(3 << 20);

/// Returns a 1 MiB value that is hard to compress.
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

/// Starts two nodes. The first has the data, and the second is empty. The first keeps trying to add
/// the second until the returned task set is dropped.
async fn add_second(harness: &mut ClusterHarness, valve: &Valve) -> JoinSet<()> {
    let first = |launch: &mut NodeOptions| {
        single_node(launch);
        retain_no_changes(launch);
        launch.membership.connect = valve.wrap(&launch.membership.connect, |to| to == url(1));
    };
    harness.start_with(0, first).await;
    // Prevent the second node from dialing the first, because that connection would bypass the
    // valve.
    harness
        .start_with(1, |launch| {
            launch.membership.connect =
                Valve::new(ValveFlow::Cut).wrap(&launch.membership.connect, |_| true)
        })
        .await;
    let (leader, mut adding) = (Arc::clone(harness.node(0)), JoinSet::new());
    adding.spawn(async move {
        while leader
            .cluster()
            .expect("a cluster")
            .change_members(MembershipChange::Add { url: url(1), replaces: None })
            .await
            .is_err()
        {
            kvstore_testkit::pause().await;
        }
    });
    adding
}

fn received_snapshot_dirs(harness: &ClusterHarness) -> Vec<String> {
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
        "exactly one snapshot should have been installed"
    );
}

/// If the log after the snapshot were purged during the transfer, another snapshot would be needed.
/// Under steady writes, this would repeat forever.
#[tokio::test(flavor = "multi_thread")]
async fn log_is_retained_during_snapshot_transfer() {
    let (mut harness, valve) = (store_with_values().await, Valve::new(SLOW));
    let _adding = add_second(&mut harness, &valve).await;
    until("a snapshot transfer is in progress", async || {
        !received_snapshot_dirs(&harness).is_empty()
    })
    .await;
    let cursor = harness.node(0).changes_end().await.expect("a cursor");
    write_log(&harness, 0, FILE_MIB + 24).await;
    // No event confirms that the log is retained, so wait for three retention rounds.
    let purged = tokio::time::timeout(
        Duration::from_secs(3),
        until("never", async || is_purged(harness.node(0), cursor).await),
    );
    assert!(purged.await.is_err(), "the entries after the snapshot were purged");
    valve.set(ValveFlow::Open);
    expect_values_from_one_snapshot(&harness).await;
    until("the log is purged", async || is_purged(harness.node(0), cursor).await).await;
}

/// The files of a failed transfer must be removed without waiting for a restart.
#[tokio::test(flavor = "multi_thread")]
async fn interrupted_transfers_leave_no_files() {
    let (mut harness, valve) = (store_with_values().await, Valve::new(SLOW));
    let _adding = add_second(&mut harness, &valve).await;
    let mut interrupted = Vec::new();
    for _ in 0..2 {
        until("the next snapshot transfer is in progress", async || {
            received_snapshot_dirs(&harness).iter().any(|name| !interrupted.contains(name))
        })
        .await;
        assert!(
            received_snapshot_dirs(&harness).iter().all(|name| !interrupted.contains(name)),
            "found {:?} after {interrupted:?} were interrupted",
            received_snapshot_dirs(&harness)
        );
        interrupted.extend(received_snapshot_dirs(&harness));
        valve.set(ValveFlow::Cut);
        until("the sender removes its checkpoint", async || {
            file_names(&harness.data(0).join("checkpoints"), "").is_empty()
        })
        .await;
        valve.set(SLOW);
    }
    valve.set(ValveFlow::Open);
    expect_values_from_one_snapshot(&harness).await;
    assert_eq!(received_snapshot_dirs(&harness), [""; 0]);
}

/// If the leader sent a snapshot, the corrupt block would spread to every new node.
#[tokio::test(flavor = "multi_thread")]
async fn leader_with_corrupt_file_sends_no_snapshot_and_reports_it() {
    let mut harness = ClusterHarness::empty();
    // With a single SST file, no compaction detects the corruption first.
    bootstrap_with(&harness, [("cold".to_owned(), value(0))].into_iter()).await;
    corrupt_large_value(&harness);
    let _adding = add_second(&mut harness, &Valve::new(ValveFlow::Open)).await;
    let has_snapshot = || file_names(&harness.data(1), "db-") != ["db-000001"];
    until("the snapshot has been verified or installed", async || {
        has_snapshot() || harness.node(0).status().state == StoreState::Corrupt
    })
    .await;
    assert!(!has_snapshot(), "the new node installed a corrupt snapshot");
}

/// If the node did not report the corruption, it would remain the leader and appear healthy, while
/// no node could write the corrupt key.
#[tokio::test(flavor = "multi_thread")]
async fn member_that_reads_corrupt_data_reports_it() {
    let mut harness = ClusterHarness::empty();
    bootstrap_with(&harness, [("cold".to_owned(), value(0))].into_iter()).await;
    corrupt_large_value(&harness);
    harness.start_with(0, single_node).await;
    let key = Key::new("cold").expect("a key");
    until("a read has detected the corruption", async || {
        harness
            .node(0)
            .read(&key, Projection::Full, Consistency::Linearizable)
            .await
            .expect_err("the value is corrupt");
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
        .expect("a blob file");
    fs::File::options()
        .write(true)
        .open(blob)
        .and_then(|file| file.write_all_at(b"~", 500_000))
        .expect("writable");
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_corrupted_in_transit_is_resent() {
    let (mut harness, valve) =
        (store_with_values().await, Valve::new(ValveFlow::FlipAt(5_500_000)));
    let _adding = add_second(&mut harness, &valve).await;
    expect_values_from_one_snapshot(&harness).await;
    assert_eq!(valve.flow(), ValveFlow::Open, "a byte should have been flipped");
    assert_ne!(harness.node(0).status().state, StoreState::Corrupt, "the sender's data is intact");
}
