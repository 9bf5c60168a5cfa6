//! What the embedded store alone does with its changes: it keeps them for a while.

use std::{fs, sync::Arc, time::Duration};

use kvstore_conformance::{EAGER, START, data_dirs::config};
use kvstore_embedded::{ChangesKept, EmbeddedConfig, open_embedded, open_memory};
use kvstore_storage::{ManualClock, RefusalClass, Store, StoreError};
use kvstore_types::{
    ChangeEvent, FeedCursor, FeedQuery, Item, Key, Mutation, Projection, Value, WriteBatch,
};
use tempfile::TempDir;

const PATIENCE: Duration = Duration::from_secs(30);

async fn put(store: &dyn Store) {
    put_at(store, "k", "v".into()).await;
}

async fn put_at(store: &dyn Store, key: &str, value: Value) {
    let key = Key::new(key).expect("a key");
    let item = Item { key, mutation: Mutation::Put { value, ttl: None }, condition: None };
    store
        .write(Arc::new(WriteBatch::new(vec![item], None).expect("a batch")))
        .await
        .expect("written");
}

fn after(after: FeedCursor) -> FeedQuery {
    FeedQuery { after, prefix: "".into(), limit: 1_000, projection: Projection::Full }
}

async fn count(store: &dyn Store, place: FeedCursor) -> usize {
    store.read_changes(after(place), Duration::ZERO).await.expect("kept").value.events.len()
}

#[tokio::test]
async fn a_place_that_is_purged_foreign_or_from_the_future_is_refused() {
    let (dir, other) = (TempDir::new().expect("a directory"), TempDir::new().expect("a directory"));
    let kept = ChangesKept { bytes: 0, ..ChangesKept::default() };
    let config = EmbeddedConfig { changes_kept: kept, ..config(dir.path(), None) };
    let store = open_embedded(&config, Arc::new(ManualClock::at(START))).expect("a store");
    let begin = store.changes_end().expect("a feed");
    // Somebody listens, so the record stays in memory too.
    assert_eq!(count(&*store, begin).await, 0);
    put(&*store).await;
    let end = store.changes_end().expect("a feed");
    let foreign =
        open_embedded(&self::config(other.path(), EAGER), Arc::new(ManualClock::at(START)))
            .expect("a store")
            .changes_end()
            .expect("a feed");
    for place in [
        foreign,
        FeedCursor { record: end.record + 1, ..end },
        FeedCursor { run: 7, ..end },
        FeedCursor { run: 7, ..begin },
        FeedCursor { changes: 1, ..begin },
        FeedCursor { changes: 1, ..end },
        FeedCursor { record: 0, ..end },
    ] {
        let refused = store.read_changes(after(place), Duration::ZERO).await.map(|page| page.value);
        assert!(matches!(refused, Err(StoreError::Purged)), "{place}: {refused:?}");
    }
    assert_eq!(count(&*store, begin).await, 1);
    store.shutdown().await.expect("closed");
    drop(store);
    // The next start deletes what nobody needs.
    let store = open_embedded(&config, Arc::new(ManualClock::at(START))).expect("a store");
    let purged = async {
        while fs::read_dir(dir.path().join("db-000001/wal")).expect("a log").count() > 1 {
            kvstore_testkit::pause().await;
        }
    };
    tokio::time::timeout(PATIENCE, purged).await.expect("old files are deleted");
    assert!(matches!(
        store.read_changes(after(begin), Duration::ZERO).await,
        Err(StoreError::Purged)
    ));
    assert_eq!(count(&*store, end).await, 0);
    let memory = open_memory(Arc::new(ManualClock::at(START)), None).expect("a store");
    assert!(matches!(memory.changes_end(), Err(StoreError::NotSupported(_))));
}

/// Listeners take turns, and are told then which of the records that came meanwhile are for them.
#[tokio::test(flavor = "multi_thread")]
async fn listeners_that_wait_for_their_turn_miss_nothing_and_get_nothing_twice() {
    const CHANGES: usize = 60;
    let dir = TempDir::new().expect("a directory");
    let store = open_embedded(&config(dir.path(), None), Arc::new(ManualClock::at(START)))
        .expect("a store");
    let begin = store.changes_end().expect("a feed");
    let listeners: Vec<_> = (0..200)
        .map(|number| {
            let (store, prefix) = (Arc::clone(&store), format!("{:02}/", number % 20));
            tokio::spawn(async move {
                let (mut place, mut seen) = (begin, Vec::new());
                while seen.len() < CHANGES {
                    let query =
                        FeedQuery { prefix: prefix.as_str().into(), limit: 5, ..after(place) };
                    let page = match store.read_changes(query, PATIENCE).await {
                        // There is no memory for it yet; a service asks again too.
                        Err(StoreError::Refused(refusal))
                            if refusal.class == RefusalClass::Overloaded =>
                        {
                            kvstore_testkit::pause().await;
                            continue;
                        }
                        page => page.expect("kept").value,
                    };
                    seen.extend(page.events.into_iter().map(|event| match event {
                        ChangeEvent::Put(entry) => entry.key.to_string(),
                        other => panic!("{other:?}"),
                    }));
                    place = page.next;
                }
                let written: Vec<_> =
                    (0..CHANGES).map(|change| format!("{prefix}{change}")).collect();
                assert_eq!(seen, written);
            })
        })
        .collect();
    let writers = (0..20).map(|number| {
        let store = Arc::clone(&store);
        tokio::spawn(async move {
            for change in 0..CHANGES {
                // Some records are too large to be kept in memory.
                let length = if change % 25 == 7 { 70_000 } else { 10 };
                put_at(&*store, &format!("{number:02}/{change}"), vec![b'x'; length].into()).await;
            }
        })
    });
    for writer in writers.collect::<Vec<_>>() {
        writer.await.expect("written");
    }
    for listener in listeners {
        tokio::time::timeout(PATIENCE, listener)
            .await
            .expect("in time")
            .expect("all changes, in order");
    }
}
