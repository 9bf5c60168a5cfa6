//! Tests what watchers read and how much I/O that takes.

use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use kvstore_storage::EngineError;
use kvstore_types::{
    ChangeEvent, FeedPage, FeedQuery, Header, Key, Projection, Revision, Timestamp,
};
use tempfile::TempDir;

use super::{registration::WatchRegistration, *};
use crate::{
    log::{
        commit_record::{KeyChange, NewState},
        wal::WalRecovery,
    },
    read_tier::ReadTier,
};

const STORE: &str = "0123456789abcdef0123456789abcdef";
const MIB: u64 = 1 << 20;

/// A write-ahead log and its change feed.
struct FeedHarness {
    dir: TempDir,
    log: WriteAheadLog,
    feed: ChangeFeed,
}

/// Returns a change made by `batch`. Every seventh change is a delete, and every eleventh is an
/// expiry.
fn change(number: u64, batch: u64, value_bytes: usize) -> KeyChange {
    let (revision, at) = (Revision(batch), Timestamp::from_micros(1));
    let value = vec![number as u8; value_bytes];
    let header = Header {
        version: 2,
        revision,
        created_at: at,
        updated_at: at,
        expires_at: None,
        value_len: value.len() as u64,
    };
    let after = match number {
        _ if number % 11 == 5 => NewState::Expired,
        _ if number % 7 == 5 => NewState::Deleted(revision),
        _ => NewState::Put(header, value.into()),
    };
    // Commit order deliberately differs from key order.
    KeyChange {
        key: Key::new(&format!("{:02}/{number}", number * 37 % 100)).expect("a key"),
        before: None,
        after,
    }
}

impl FeedHarness {
    fn new(budget: Budget) -> Self {
        let dir = TempDir::new().expect("a directory");
        let found = WalRecovery::read(dir.path(), STORE, RecordId::default()).expect("readable");
        let log = WriteAheadLog::open(dir.path(), STORE, &found).expect("a log");
        Self { feed: ChangeFeed::from_wal(STORE, dir.path(), &log, budget), dir, log }
    }

    fn commit(&mut self, keys: Vec<KeyChange>) {
        let (changes, mut headers) = (CommitRecord { keys, ..CommitRecord::default() }, Vec::new());
        changes.encode_headers(&mut headers);
        let id = self.log.append(&headers, changes.values()).expect("appended");
        self.feed.publish(id, &changes, self.log.end());
    }

    /// Commits a group of small batches.
    fn commit_group(&mut self, changes: u64, value_bytes: usize) {
        self.commit((0..changes).map(|number| change(number, number / 10, value_bytes)).collect());
    }

    /// Returns a feed with an empty cache, as after a restart.
    fn restarted(&self) -> ChangeFeed {
        ChangeFeed::from_wal(STORE, self.dir.path(), &self.log, Budget::default())
    }
}

fn query_after(after: FeedCursor, prefix: &str) -> FeedQuery {
    FeedQuery { after, prefix: prefix.into(), limit: 1_000, projection: Projection::Full }
}

fn read(feed: &ChangeFeed, query: &FeedQuery, tier: ReadTier) -> Result<FeedPage, EngineError> {
    // Use a distant deadline, because a time limit would make the page length nondeterministic.
    feed.read_until(
        query,
        &MatchingRecords::default(),
        tier,
        Instant::now() + Duration::from_secs(3_600),
    )
    .map(|page| page.value)
}

/// Opening the file for each record would cost a system call and a 256 KiB buffer every time.
#[test]
fn lagging_watcher_opens_log_file_once_per_page() {
    let mut harness = FeedHarness::new(Budget::default());
    let start = harness.feed.end();
    (0..200).for_each(|number| harness.commit(vec![change(number, number, 10)]));
    let log = Arc::new(harness.log.reader());
    let feed = ChangeFeed::new(Arc::clone(&log) as _, harness.feed.end(), Budget::default());
    let page = read(&feed, &query_after(start, "none"), ReadTier::Disk).expect("readable");
    assert_eq!((page.events.len(), page.next), (0, harness.feed.end()));
    assert_eq!(log.opened.load(Ordering::Relaxed), 1, "number of files opened");
}

/// If large groups were not cached, every watcher would have to read and decode the entire group.
#[test]
fn large_group_is_read_from_memory() {
    let mut harness = FeedHarness::new(Budget::new(64 * MIB));
    let start = harness.feed.end();
    // Simulate an active watcher, which enables the cache.
    read(&harness.feed, &query_after(start, ""), ReadTier::Memory).expect("an empty page");
    harness.feed.cached_record(1);
    harness.commit_group(5_000, 100);
    let page = read(&harness.feed, &query_after(start, "42/"), ReadTier::Memory)
        .expect("the group should be cached");
    assert_eq!(page.events.len(), 50);
    assert_eq!(
        page,
        read(&harness.restarted(), &query_after(start, "42/"), ReadTier::Disk).expect("readable")
    );
}

#[test]
fn oversized_group_is_cached_without_values() {
    let mut harness = FeedHarness::new(Budget::new(64 * MIB));
    let start = harness.feed.end();
    harness.feed.cached_record(1);
    harness.commit_group(1_000, 10_000);
    let full = query_after(start, "42/");
    assert!(matches!(read(&harness.feed, &full, ReadTier::Memory), Err(EngineError::WouldBlock)));
    let page = read(&harness.feed, &full, ReadTier::Disk).expect("readable");
    assert!(
        page.events.iter().any(|event| matches!(event, ChangeEvent::Put(entry) if entry.value.as_ref().is_some_and(|v| v.len() == 10_000)))
    );
    let headers = FeedQuery { projection: Projection::Header, ..full };
    assert_eq!(
        read(&harness.feed, &headers, ReadTier::Memory).expect("in memory").events.len(),
        page.events.len()
    );
    let none =
        read(&harness.feed, &query_after(start, "none"), ReadTier::Memory).expect("in memory");
    assert_eq!((none.events.len(), none.next), (0, harness.feed.end()));
}

/// Pages end at the same batch boundaries regardless of their source.
#[test]
fn pages_from_memory_and_from_files_are_the_same() {
    let mut harness = FeedHarness::new(Budget::default());
    let start = harness.feed.end();
    harness.feed.cached_record(1);
    for changes in [1, 12, 300] {
        harness.commit_group(changes, 3);
    }
    let restarted = harness.restarted();
    for prefix in ["", "0", "42/", "42/6", "99/", "none"] {
        for limit in [1, 2, 10, 1_000] {
            let (mut query, mut pages) = (FeedQuery { limit, ..query_after(start, prefix) }, 0);
            while query.after != harness.feed.end() {
                let page = read(&harness.feed, &query, ReadTier::Memory).expect("in memory");
                assert_eq!(
                    page,
                    read(&restarted, &query, ReadTier::Disk).expect("readable"),
                    "{query:?}"
                );
                query.after = page.next;
                pages += 1;
                assert!(pages < 400, "paging {prefix:?} with limit {limit} does not terminate");
            }
        }
    }
}

#[test]
fn record_cache_leaves_budget_for_pages() {
    let mut harness = FeedHarness::new(Budget::new(4 * MIB));
    let (start, budget) = (harness.feed.end(), harness.feed.budget.clone());
    for _ in 0..50 {
        harness.feed.cached_record(1);
        harness.commit_group(200, 100);
        assert!(budget.separately_used() <= MIB, "{budget:?}");
    }
    assert!(budget.separately_used() > MIB / 2, "{budget:?}");

    let reserved = budget.reserve(4 * MIB).expect("the whole budget");
    harness.commit_group(200, 100);
    assert_eq!(budget.used(), reserved.bytes());
    assert!(budget.separately_used() <= MIB, "{budget:?}");
    drop(reserved);

    let mut query = query_after(start, "42/");
    while query.after != harness.feed.end() {
        query.after = read(&harness.feed, &query, ReadTier::Disk).expect("readable").next;
    }
}

/// Returns a feed at record 5 and a watcher that is waiting there.
fn waiting_at_five() -> (FeedHarness, Arc<ChangeFeed>, FeedQuery, WatchRegistration) {
    let mut harness = FeedHarness::new(Budget::default());
    (0..5).for_each(|number| harness.commit(vec![change(number, number, 10)]));
    let feed = Arc::new(harness.restarted());
    let query = query_after(feed.end(), "");
    let waiting = feed.register_watcher(&query).expect("the watcher should be caught up");
    (harness, feed, query, waiting)
}

fn publish(feed: &ChangeFeed, number: u64) {
    let record = CommitRecord { keys: vec![change(number, number, 10)], ..CommitRecord::default() };
    feed.publish(RecordId { number, incarnation: feed.end().run }, &record, LogOffset::default());
}

/// Neither a later record nor a timeout may move the cursor past the changes that the snapshot
/// covers.
#[tokio::test]
async fn snapshot_install_invalidates_cursor_of_waiting_watcher() {
    for (before, later) in [(None, None), (None, Some(10)), (Some(6), Some(10))] {
        let (_files, feed, mut query, mut waiting) = waiting_at_five();
        before.into_iter().for_each(|number| publish(&feed, number));
        feed.restart(RecordId { number: 9, incarnation: query.after.run });
        later.into_iter().for_each(|number| publish(&feed, number));
        query.after = waiting
            .wait_until(tokio::time::Instant::now())
            .await
            .expect("the snapshot should wake the watcher")
            .after;
        let read = feed.read(&query, &waiting.matches(), ReadTier::Disk).map(|page| page.value);
        assert!(
            matches!(read, Err(EngineError::Purged)),
            "records {before:?} and {later:?} around the snapshot: {read:?}"
        );
    }
}

/// A node that is shutting down closes its feed before it applies its last entries.
#[tokio::test]
async fn watcher_released_by_shutdown_keeps_its_cursor() {
    let (_files, feed, query, mut waiting) = waiting_at_five();
    feed.close();
    publish(&feed, 6);
    assert_eq!(waiting.wait_until(tokio::time::Instant::now()).await.err(), Some(query.after));
}
