//! Tests the store clock in isolation and in a store with a slow disk.

use kvstore_storage::{ManualClock, Store};
use kvstore_types::{
    Condition, Consistency, Item, Key, Mutation, Outcome, Projection, Ttl, WriteBatch,
};

use super::*;
use crate::store::{
    EmbeddedStore,
    slow_test_engine::{SlowDisk, wait_for_group_start},
};

const START: Timestamp = Timestamp::from_micros(1_000_000);

#[test]
fn clock_is_frozen_during_a_commit_group() {
    let clock = Arc::new(ManualClock::at(START));
    let time = StoreClock::new(clock.clone(), Timestamp::ZERO);
    assert_eq!(time.begin_group(), START);
    clock.set(START.plus_seconds(5));
    assert_eq!(time.now(), START, "the clock should be frozen for readers");
    time.end_group(START);
    assert_eq!(time.now(), START.plus_seconds(5), "the clock should resume after the group");
}

#[test]
fn clock_is_monotonic_and_stays_ahead_of_assigned_timestamps() {
    let clock = Arc::new(ManualClock::at(START));
    let time = StoreClock::new(clock.clone(), START.plus_seconds(1));
    assert_eq!(
        time.now(),
        START.plus_seconds(1).next(),
        "the system clock is behind the last timestamp"
    );
    clock.set(START.plus_seconds(2));
    assert_eq!(time.now(), START.plus_seconds(2));
    clock.set(START);
    assert_eq!(time.begin_group(), START.plus_seconds(2), "the system clock moved back");
    time.end_group(START.plus_seconds(3));
    assert_eq!(
        time.now(),
        START.plus_seconds(3).next(),
        "the group's timestamps ran ahead of the system clock"
    );
    time.advance_to(START.plus_seconds(4));
    assert_eq!(time.now(), START.plus_seconds(4));
}

fn lease(key: &Key, condition: Condition) -> Arc<WriteBatch> {
    let mutation = Mutation::Put { value: "holder".into(), ttl: Ttl::from_seconds(10).ok() };
    Arc::new(WriteBatch::one(Item { key: key.clone(), mutation, condition: Some(condition) }, None))
}

/// A reader must not see a lease expire while a successful renewal is waiting for the disk.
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
        panic!("the lease should be free")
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
    assert!(!renewed || seen_held, "a reader saw the lease expire, and then it was renewed");
    assert!(renewed, "the renewal started in time and should succeed");
    clock.set(START.plus_seconds(25));
    assert!(!is_held(&store).await, "the clock should resume once the group is durable");
}
