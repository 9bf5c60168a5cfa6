//! Store time by itself, and between the writes and the reads of a store whose disk is slow.

use kvstore_storage::{ManualClock, Store};
use kvstore_types::{
    Condition, Consistency, Item, Key, Mutation, Outcome, Projection, Ttl, WriteBatch,
};

use super::*;
use crate::{
    slow_disk::{SlowDisk, wait_for_group_start},
    store::EmbeddedStore,
};

const START: Timestamp = Timestamp::from_micros(1_000_000);

#[test]
fn clock_is_frozen_during_a_commit_group() {
    let clock = Arc::new(ManualClock::at(START));
    let time = StoreClock::new(clock.clone(), Timestamp::ZERO);
    assert_eq!(time.begin_group(), START);
    clock.set(START.plus_seconds(5));
    assert_eq!(time.now(), START, "for readers it stands");
    time.end_group(START);
    assert_eq!(time.now(), START.plus_seconds(5), "and goes on after");
}

#[test]
fn clock_is_monotonic_and_stays_ahead_of_assigned_timestamps() {
    let clock = Arc::new(ManualClock::at(START));
    let time = StoreClock::new(clock.clone(), START.plus_seconds(1));
    assert_eq!(time.now(), START.plus_seconds(1).next(), "a clock behind the last stamp");
    clock.set(START.plus_seconds(2));
    assert_eq!(time.now(), START.plus_seconds(2));
    clock.set(START);
    assert_eq!(time.begin_group(), START.plus_seconds(2), "a clock that went back");
    time.end_group(START.plus_seconds(3));
    assert_eq!(
        time.now(),
        START.plus_seconds(3).next(),
        "a group whose stamps ran ahead of the clock"
    );
    time.advance_to(START.plus_seconds(4));
    assert_eq!(time.now(), START.plus_seconds(4));
}

fn lease(key: &Key, condition: Condition) -> Arc<WriteBatch> {
    let mutation = Mutation::Put { value: "holder".into(), ttl: Ttl::from_seconds(10).ok() };
    Arc::new(WriteBatch::one(Item { key: key.clone(), mutation, condition: Some(condition) }, None))
}

/// A reader was told that a lease had ended, and a renewal that was on its way to the disk was then answered with version 2.
#[tokio::test(flavor = "multi_thread")]
async fn lease_observed_as_expired_is_never_renewed() {
    let clock = Arc::new(ManualClock::at(START));
    let engine = SlowDisk::default();
    let (disk, started) = (engine.disk(), engine.started());
    let store: Arc<dyn Store> =
        EmbeddedStore::start(engine, clock.clone(), None).expect("a thread for the committer");
    let key = Key::new("lease").expect("a key");
    let is_held = async |store: &Arc<dyn Store>| {
        store
            .read(&key, Projection::Header, Consistency::Linearizable)
            .await
            .expect("a read")
            .is_some()
    };

    let Outcome::Applied(acquired) =
        store.write(lease(&key, Condition::Absent)).await.expect("a write")
    else {
        panic!("the lease is free")
    };
    wait_for_group_start(&started).await;

    let stall = disk.lock().await;
    let renewal = {
        let (store, batch) =
            (Arc::clone(&store), lease(&key, Condition::Revision(acquired.revision)));
        tokio::spawn(async move { store.write(batch).await })
    };
    wait_for_group_start(&started).await;
    clock.set(START.plus_seconds(11));
    let seen_held = is_held(&store).await;
    drop(stall);
    let renewed = matches!(renewal.await.expect("a task").expect("a write"), Outcome::Applied(_));
    assert!(
        !renewed || seen_held,
        "a reader was told that the lease had ended, and then it was renewed"
    );
    assert!(renewed, "it was renewed in time");
    clock.set(START.plus_seconds(25));
    assert!(!is_held(&store).await, "time goes on once the group is on disk");
}
