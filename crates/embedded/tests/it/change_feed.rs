//! Tests change feed behavior that is specific to the embedded store, such as retention.

use std::{fs, sync::Arc, time::Duration};

use kvstore_conformance::{EAGER_RECLAIM_INTERVAL, START, data_dirs::config};
use kvstore_embedded::{ChangeRetention, EmbeddedConfig, open_embedded, open_memory};
use kvstore_storage::{ManualClock, RejectionClass, Store, StoreError};
use kvstore_types::{
    ChangeEvent, FeedCursor, FeedQuery, Item, Key, Mutation, Projection, Value, WriteBatch,
};
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(30);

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

fn query_after(after: FeedCursor) -> FeedQuery {
    FeedQuery { after, prefix: "".into(), limit: 1_000, projection: Projection::Full }
}

async fn count(store: &dyn Store, cursor: FeedCursor) -> usize {
    store.read_changes(query_after(cursor), Duration::ZERO).await.expect("kept").value.events.len()
}

#[tokio::test]
async fn purged_foreign_or_future_cursor_is_rejected() {
    let (dir, other) = (TempDir::new().expect("a directory"), TempDir::new().expect("a directory"));
    let retention = ChangeRetention { bytes: 0, ..ChangeRetention::default() };
    let config = EmbeddedConfig { change_retention: retention, ..config(dir.path(), None) };
    let store = open_embedded(&config, Arc::new(ManualClock::at(START))).expect("a store");
    let start = store.changes_end().await.expect("a feed");
    // An active watcher causes the record to be cached in memory too.
    assert_eq!(count(&*store, start).await, 0);
    put(&*store).await;
    let end = store.changes_end().await.expect("a feed");
    let foreign = open_embedded(
        &self::config(other.path(), EAGER_RECLAIM_INTERVAL),
        Arc::new(ManualClock::at(START)),
    )
    .expect("a store")
    .changes_end()
    .await
    .expect("a feed");
    for cursor in [
        foreign,
        FeedCursor { record: end.record + 1, ..end },
        FeedCursor { run: 7, ..end },
        FeedCursor { run: 7, ..start },
        FeedCursor { changes: 1, ..start },
        FeedCursor { changes: 1, ..end },
        FeedCursor { record: 0, ..end },
    ] {
        let result =
            store.read_changes(query_after(cursor), Duration::ZERO).await.map(|page| page.value);
        assert!(matches!(result, Err(StoreError::Purged)), "{cursor}: {result:?}");
    }
    assert_eq!(count(&*store, start).await, 1);
    store.shutdown().await.expect("closed");
    drop(store);
    // The next startup deletes obsolete log files.
    let store = open_embedded(&config, Arc::new(ManualClock::at(START))).expect("a store");
    let purged = async {
        while fs::read_dir(dir.path().join("db-000001/wal")).expect("a log").count() > 1 {
            kvstore_testkit::pause().await;
        }
    };
    tokio::time::timeout(TIMEOUT, purged).await.expect("old files should be deleted");
    assert!(matches!(
        store.read_changes(query_after(start), Duration::ZERO).await,
        Err(StoreError::Purged)
    ));
    assert_eq!(count(&*store, end).await, 0);
    let memory = open_memory(Arc::new(ManualClock::at(START)), None).expect("a store");
    assert!(matches!(memory.changes_end().await, Err(StoreError::NotSupported(_))));
}

/// Wakeups are staggered, and each watcher then learns which of the new records match its prefix.
#[tokio::test(flavor = "multi_thread")]
async fn rate_limited_watchers_get_every_change_exactly_once() {
    const CHANGES: usize = 60;
    let dir = TempDir::new().expect("a directory");
    let store = open_embedded(&config(dir.path(), None), Arc::new(ManualClock::at(START)))
        .expect("a store");
    let start = store.changes_end().await.expect("a feed");
    let watchers: Vec<_> = (0..200)
        .map(|number| {
            let (store, prefix) = (Arc::clone(&store), format!("{:02}/", number % 20));
            tokio::spawn(async move {
                let (mut cursor, mut seen) = (start, Vec::new());
                while seen.len() < CHANGES {
                    let query = FeedQuery {
                        prefix: prefix.as_str().into(),
                        limit: 5,
                        ..query_after(cursor)
                    };
                    let page = match store.read_changes(query, TIMEOUT).await {
                        // The memory budget is exhausted, so retry as the service layer would.
                        Err(StoreError::Rejected(rejection))
                            if rejection.class == RejectionClass::Overloaded =>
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
                    cursor = page.next;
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
                // Some records are too large to be cached.
                let length = if change % 25 == 7 { 70_000 } else { 10 };
                put_at(&*store, &format!("{number:02}/{change}"), vec![b'x'; length].into()).await;
            }
        })
    });
    for writer in writers.collect::<Vec<_>>() {
        writer.await.expect("written");
    }
    for watcher in watchers {
        tokio::time::timeout(TIMEOUT, watcher)
            .await
            .expect("in time")
            .expect("all changes, in order");
    }
}
