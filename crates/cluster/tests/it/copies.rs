//! Copies of a node's data for a new node: under writes, over links that break, and with damage at either end.

use std::{fs, os::unix::fs::FileExt as _, sync::Arc, time::Duration};

use kvstore_storage::{MembershipChange, StoreState};
use kvstore_types::{Consistency, Key, Projection};
use tokio::task::JoinSet;

use crate::{
    log::{FILE_MIB, alone, begin_with, is_gone, keep_nothing, names, write_log},
    rig::{Launch, Rig, until, url},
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

async fn store_with_values() -> Rig {
    let rig = Rig::empty();
    begin_with(&rig, (0..VALUES).map(|number| (format!("cold/{number}"), value(number)))).await;
    rig
}

/// Starts the node with the data and an empty one, and has the first take in the second, for as long as what is given lives.
async fn add_second(rig: &mut Rig, valve: &Valve) -> JoinSet<()> {
    let first = |launch: &mut Launch| {
        alone(launch);
        keep_nothing(launch);
        launch.membership.connect = valve.on(&launch.membership.connect, |to| to == url(1));
    };
    rig.start_with(0, first).await;
    // Without a way to the first node, it can't offer it a link around the valve.
    rig.start_with(1, |launch| {
        launch.membership.connect = Valve::new(Flow::Cut).on(&launch.membership.connect, |_| true)
    })
    .await;
    let (leader, mut adding) = (Arc::clone(rig.node(0)), JoinSet::new());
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

fn received(rig: &Rig) -> Vec<String> {
    names(&rig.data(1).join("checkpoints"), "received-")
}

async fn expect_values_from_one_copy(rig: &Rig) {
    for number in 0..VALUES {
        assert!(
            rig.read(1, &format!("cold/{number}")).await == Some(value(number)),
            "value {number} differs"
        );
    }
    let current = fs::read_to_string(rig.data(1).join("CURRENT")).expect("readable");
    assert_eq!(
        current.lines().next(),
        Some("db-000002"),
        "each copy that is installed has the next number"
    );
}

/// The log after the copy was purged meanwhile, so the next copy began, and under steady writes none was the last.
#[tokio::test(flavor = "multi_thread")]
async fn the_log_is_held_while_a_copy_is_sent() {
    let (mut rig, valve) = (store_with_values().await, Valve::new(SLOW));
    let _adding = add_second(&mut rig, &valve).await;
    until("a copy is under way", async || !received(&rig).is_empty()).await;
    let cursor = rig.node(0).changes_end().expect("a cursor");
    write_log(&rig, 0, FILE_MIB + 24).await;
    // Nothing tells that the log is not purged: it has three rounds for that.
    let purged = tokio::time::timeout(
        Duration::from_secs(3),
        until("never", async || is_gone(rig.node(0), cursor).await),
    );
    assert!(purged.await.is_err(), "the entries after the copy are gone");
    valve.set(Flow::Open);
    expect_values_from_one_copy(&rig).await;
    until("the log is let go", async || is_gone(rig.node(0), cursor).await).await;
}

/// Each stayed until the next start.
#[tokio::test(flavor = "multi_thread")]
async fn broken_transfers_leave_no_files() {
    let (mut rig, valve) = (store_with_values().await, Valve::new(SLOW));
    let _adding = add_second(&mut rig, &valve).await;
    let mut broken = Vec::new();
    for _ in 0..2 {
        until("the next copy is under way", async || {
            received(&rig).iter().any(|name| !broken.contains(name))
        })
        .await;
        assert!(
            received(&rig).iter().all(|name| !broken.contains(name)),
            "{:?} after {broken:?} broke off",
            received(&rig)
        );
        broken.extend(received(&rig));
        valve.set(Flow::Cut);
        until("the sender removes its copy", async || {
            names(&rig.data(0).join("checkpoints"), "").is_empty()
        })
        .await;
        valve.set(SLOW);
    }
    valve.set(Flow::Open);
    expect_values_from_one_copy(&rig).await;
    assert_eq!(received(&rig), [""; 0]);
}

/// The new node got the same rotten block, and so did each one after it.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_a_rotten_table_gives_no_copy_and_says_that_it_is_damaged() {
    let mut rig = Rig::empty();
    // A single table: no compaction meets the damage first.
    begin_with(&rig, [("cold".to_owned(), value(0))].into_iter()).await;
    damage_large_value(&rig);
    let _adding = add_second(&mut rig, &Valve::new(Flow::Open)).await;
    let has_a_copy = || names(&rig.data(1), "db-") != ["db-000001"];
    until("the copy is verified or installed", async || {
        has_a_copy() || rig.node(0).status().state == StoreState::Damaged
    })
    .await;
    assert!(!has_a_copy(), "the new node has installed it");
}

/// It kept the lead and called itself healthy, while no node could write that key.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_reads_damage_says_that_it_is_damaged() {
    let mut rig = Rig::empty();
    begin_with(&rig, [("cold".to_owned(), value(0))].into_iter()).await;
    damage_large_value(&rig);
    rig.start_with(0, alone).await;
    let key = Key::new("cold").expect("a key");
    until("a read has met the damage", async || {
        rig.node(0)
            .read(&key, Projection::Full, Consistency::Linearizable)
            .await
            .expect_err("it is damaged");
        rig.node(0).status().state == StoreState::Damaged
    })
    .await;
}

fn damage_large_value(rig: &Rig) {
    let files = fs::read_dir(rig.data(0).join("db-000001"))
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
async fn a_copy_that_is_damaged_on_its_way_is_sent_again() {
    let (mut rig, valve) = (store_with_values().await, Valve::new(Flow::FlipAt(5_500_000)));
    let _adding = add_second(&mut rig, &valve).await;
    expect_values_from_one_copy(&rig).await;
    assert_eq!(valve.flow(), Flow::Open, "a byte was flipped");
    assert_ne!(rig.node(0).status().state, StoreState::Damaged, "the sender is sound");
}
