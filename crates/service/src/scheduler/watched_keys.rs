//! Counts the writes of the keys that the clients of a node watch. All of them share one position in
//! the change feed, and the node reads the feed only while a key is watched.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use foldhash::HashMap;
use kvstore_storage::{Store, StoreError};
use kvstore_types::{ChangeEvent, FeedCursor, FeedQuery, Key, Projection};

use crate::limits::{WATCH_FEED_EVENTS, WATCH_FEED_INTERVAL};

#[derive(Default)]
pub(crate) struct WatchedKeys {
    table: Mutex<Table>,
    /// Whether the table has any key, which each commit asks without taking its lock.
    has_keys: AtomicBool,
    feed: tokio::sync::Mutex<FeedPosition>,
    /// The number of reads of the feed that have begun.
    begun_reads: AtomicU64,
}

#[derive(Default)]
struct Table {
    keys: HashMap<Key, WatchedKey>,
    has_task: bool,
}

#[derive(Default)]
struct WatchedKey {
    watches: usize,
    writes: u64,
}

#[derive(Default)]
struct FeedPosition {
    cursor: Option<FeedCursor>,
    /// How often changes were no longer in the feed when the node came to read them.
    gaps: u64,
    /// The number of the last read that has reached the end of the feed.
    finished_read: u64,
}

impl WatchedKeys {
    /// Starts to count the writes of keys, and returns each with its count so far.
    pub(crate) fn add(&self, keys: &[Key]) -> Vec<(Key, u64)> {
        let mut table = self.table();
        self.has_keys.store(true, Ordering::SeqCst);

        let mut counts = Vec::with_capacity(keys.len());
        for key in keys {
            let watched = table.keys.entry(key.clone()).or_default();
            watched.watches += 1;
            counts.push((key.clone(), watched.writes));
        }
        counts
    }

    pub(crate) fn remove<'a>(&self, keys: impl Iterator<Item = &'a Key>) {
        let mut table = self.table();
        for key in keys {
            let Some(watched) = table.keys.get_mut(key) else { continue };
            watched.watches -= 1;
            if watched.watches == 0 {
                table.keys.remove(key);
            }
        }

        // The memory budget covers only the keys that are still watched.
        let needed = 2 * table.keys.len();
        if table.keys.capacity() > 4 * needed {
            table.keys.shrink_to(needed);
        }
        self.has_keys.store(!table.keys.is_empty(), Ordering::SeqCst);
    }

    pub(crate) fn has_counted_more(&self, counts: &[(Key, u64)]) -> bool {
        let table = self.table();
        counts.iter().any(|(key, count)| table.keys.get(key).is_none_or(|key| key.writes != *count))
    }

    /// Counts the keys that a commit of this node has created and deleted again. The store reports
    /// nothing for them.
    #[inline]
    pub(crate) fn record_transient(&self, keys: &[Key]) {
        if !keys.is_empty() && self.has_keys.load(Ordering::SeqCst) {
            self.count_writes(keys.iter());
        }
    }

    /// Counts every write that was acknowledged before this call, and returns the number of gaps.
    pub(crate) async fn read_feed(&self, store: &dyn Store) -> Result<u64, StoreError> {
        store.check_change_feed()?;
        let earlier_reads = self.begun_reads.load(Ordering::SeqCst);
        let mut position = self.feed.lock().await;

        // The callers that wait together share the next read.
        if position.finished_read <= earlier_reads {
            let number = self.begun_reads.fetch_add(1, Ordering::SeqCst) + 1;
            self.read_to_end(store, &mut position).await?;
            position.finished_read = number;
        }
        Ok(position.gaps)
    }

    /// Keeps reading the feed in the background until no key is watched.
    pub(crate) fn follow_feed(self: &Arc<Self>, store: &Arc<dyn Store>) {
        let had_task = std::mem::replace(&mut self.table().has_task, true);
        if had_task {
            return;
        }

        let watched = Arc::clone(self);
        let store = Arc::clone(store);
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(WATCH_FEED_INTERVAL).await;
                if watched.end_task_if_unused() {
                    return;
                }
                // After an error, the next read continues from the same position.
                let _ = watched.read_feed(&*store).await;
            }
        });
    }

    fn end_task_if_unused(&self) -> bool {
        let mut table = self.table();
        table.has_task = !table.keys.is_empty();
        !table.has_task
    }

    async fn read_to_end(
        &self,
        store: &dyn Store,
        position: &mut FeedPosition,
    ) -> Result<(), StoreError> {
        store.pass_read_barrier().await?;
        let end = store.changes_end().await?;

        while let Some(after) = position.cursor
            && after != end
            && self.has_keys.load(Ordering::SeqCst)
        {
            let projection = Projection::Header;
            let query =
                FeedQuery { after, prefix: "".into(), limit: WATCH_FEED_EVENTS, projection };
            let page = match store.read_changes(query, Duration::ZERO).await {
                Err(StoreError::Purged) => {
                    position.gaps += 1;
                    break;
                }
                result => result?,
            };

            // A missing key can only change by being created.
            let puts =
                page.value.events.iter().filter(|event| matches!(event, ChangeEvent::Put(_)));
            self.count_writes(puts.map(ChangeEvent::key));
            position.cursor = Some(page.value.next);
            if page.value.next.record >= end.record {
                return Ok(());
            }
            tokio::task::yield_now().await;
        }

        position.cursor = Some(end);
        Ok(())
    }

    fn count_writes<'a>(&self, keys: impl Iterator<Item = &'a Key>) {
        let mut table = self.table();
        for key in keys {
            if let Some(watched) = table.keys.get_mut(key) {
                watched.writes += 1;
            }
        }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
