//! Store time by itself, and between the writes and the reads of a store whose disk is slow.

use kvstore_storage::{ManualClock, Store};
use kvstore_types::{
    Condition, Consistency, Item, Key, Mutation, Outcome, Projection, Ttl, WriteBatch,
};

use super::*;
use crate::{
    slow_disk::{SlowDisk, has_begun},
    store::Embedded,
};

const START: Timestamp = Timestamp::from_micros(1_000_000);

#[test]
fn time_stands_from_the_beginning_of_a_group_to_its_end() {
    let clock = Arc::new(ManualClock::at(START));
    let time = StoreTime::new(clock.clone(), Timestamp::ZERO);
    assert_eq!(time.begin_group(), START);
    clock.set(START.plus_seconds(5));
    assert_eq!(time.now(), START, "for readers it stands");
    time.end_group(START);
    assert_eq!(time.now(), START.plus_seconds(5), "and goes on after");
}

#[test]
fn time_never_goes_back_and_is_past_every_stamp_that_decided_something() {
    let clock = Arc::new(ManualClock::at(START));
    let time = StoreTime::new(clock.clone(), START.plus_seconds(1));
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
    time.reached(START.plus_seconds(4));
    assert_eq!(time.now(), START.plus_seconds(4));
}

fn lease(key: &Key, condition: Condition) -> Arc<WriteBatch> {
    let mutation = Mutation::Put { value: "holder".into(), ttl: Ttl::from_seconds(10).ok() };
    Arc::new(WriteBatch::one(Item { key: key.clone(), mutation, condition: Some(condition) }, None))
}

/// A reader was told that a lease had ended, and a renewal that was on its way to the disk was then answered with version 2.
#[tokio::test(flavor = "multi_thread")]
async fn a_lease_that_was_seen_to_end_is_not_renewed() {
    let clock = Arc::new(ManualClock::at(START));
    let engine = SlowDisk::default();
    let (disk, begun) = (engine.disk(), engine.begun());
    let store: Arc<dyn Store> =
        Embedded::start(engine, clock.clone(), None).expect("a thread for the committer");
    let key = Key::new("lease").expect("a key");
    let is_held = async |store: &Arc<dyn Store>| {
        store
            .read(&key, Projection::Header, Consistency::Linearizable)
            .await
            .expect("a read")
            .is_some()
    };

    let Outcome::Applied(taken) =
        store.write(lease(&key, Condition::Absent)).await.expect("a write")
    else {
        panic!("the lease is free")
    };
    has_begun(&begun).await;

    let standing = disk.lock().await;
    let renewal = {
        let (store, batch) = (Arc::clone(&store), lease(&key, Condition::Revision(taken.revision)));
        tokio::spawn(async move { store.write(batch).await })
    };
    has_begun(&begun).await;
    clock.set(START.plus_seconds(11));
    let seen_held = is_held(&store).await;
    drop(standing);
    let renewed = matches!(renewal.await.expect("a task").expect("a write"), Outcome::Applied(_));
    assert!(
        !renewed || seen_held,
        "a reader was told that the lease had ended, and then it was renewed"
    );
    assert!(renewed, "it was renewed in time");
    clock.set(START.plus_seconds(25));
    assert!(!is_held(&store).await, "time goes on once the group is on disk");
}
