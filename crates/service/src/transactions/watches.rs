//! Notices the writes of watched keys that are missing.
//!
//! A revision shows whether an existing key has changed. A missing key has none, and looks the same
//! after it has been created and deleted again. A [`MissingKeyWatch`] learns about such writes from
//! the change feed (`watched_keys.rs`).
//!
//! PostgreSQL also remembers each key's last write for a limited time, which is much faster to read
//! than its feed. A watch starts with that, and moves to the feed if it lasts longer and there is one.
//!
//! A *transient* key is created and deleted within one commit, so it is never stored. If other nodes
//! share the store, that commit writes a marker in its place, and a watch covers that marker too.

use std::{
    sync::{Arc, Weak},
    time::Instant,
};

use kvstore_storage::{Store, StoreError};
use kvstore_structures::{
    Permission, ServiceError, TransactionView, ViewError, messages, read_concurrently,
};
use kvstore_types::{Consistency, Key, Projection, Revision, Timestamp};
use tokio::sync::Mutex;

use crate::{Session, limits::WATCH_FEED_INTERVAL, scheduler::watched_keys::WatchedKeys};

type KeyRevisions = Vec<(Key, Option<Revision>)>;

/// One client's watch on keys that may be missing. It ends when it is dropped.
pub struct MissingKeyWatch(Arc<Mutex<WatchState>>);

struct WatchState {
    store: Arc<dyn Store>,
    watched: Arc<WatchedKeys>,
    /// The keys that rely on the feed, each with the number of writes that the node had counted when
    /// that began.
    write_counts: Vec<(Key, u64)>,
    /// The number of gaps that the change feed had then.
    feed_gaps: Option<u64>,
    /// The keys that rely on the store's last writes.
    last_writes: Option<EarlierWrites>,
    /// Whether a key was written before it moved to the feed.
    has_failed: bool,
}

/// The last writes of keys when their watch began.
struct EarlierWrites {
    keys: Vec<Key>,
    revisions: Vec<Option<Revision>>,
    /// A jump of the store clock makes the store forget sooner, so both clocks count.
    since: (Instant, Timestamp),
}

impl Session<'_> {
    /// Returns each key with its current revision, or with `None` if it does not exist. In that case,
    /// this also adds the keys to `watch`.
    ///
    /// # Errors
    /// Fails if a permission is missing or the store fails.
    pub async fn watch_keys(
        &self,
        keys: &[Key],
        watch: &mut Option<MissingKeyWatch>,
    ) -> Result<KeyRevisions, ServiceError> {
        for key in keys {
            self.caller.check_key(Permission::Read, key)?;
        }

        let revisions = self.read_revisions(keys).await?;
        if revisions.iter().all(|(_, revision)| revision.is_some()) {
            return Ok(revisions);
        }

        let watch = watch.get_or_insert_with(|| {
            MissingKeyWatch(Arc::new(Mutex::new(WatchState {
                store: Arc::clone(&self.store),
                watched: Arc::clone(&self.scheduler.state.watches),
                write_counts: Vec::new(),
                feed_gaps: None,
                last_writes: None,
                has_failed: false,
            })))
        });
        let markers = keys.iter().map(messages::transient_marker_for);
        let covered: Vec<Key> = keys.iter().cloned().chain(markers).collect();
        Box::pin(watch.add(&covered, self.store_clock())).await?;

        // The watch does not notice a key that was created just before it began.
        self.read_revisions(keys).await
    }

    async fn read_revisions(&self, keys: &[Key]) -> Result<KeyRevisions, ServiceError> {
        let keys: Vec<_> = keys.iter().map(|key| (key, Projection::Header)).collect();
        let mut revisions = Vec::with_capacity(keys.len());
        read_concurrently(&*self.store, &keys, Consistency::Linearizable, |key, entry| {
            revisions.push((key.clone(), entry.map(|entry| entry.header.revision)));
        })
        .await?;
        Ok(revisions)
    }
}

impl MissingKeyWatch {
    /// Returns whether a key was written before this call, or whether that can no longer be ruled out.
    ///
    /// # Errors
    /// See [`TransactionView::wait_for_query`].
    pub fn has_seen_write(&self, view: &mut TransactionView) -> Result<bool, ViewError> {
        view.wait_for_query(|| async { self.0.lock().await.has_seen_write().await })
    }

    async fn add(&self, keys: &[Key], now: Timestamp) -> Result<(), StoreError> {
        let mut state = self.0.lock().await;
        let since = (Instant::now(), now);
        let revisions = match state.store.read_last_writes(keys).await {
            Ok(last_writes) => last_writes.revisions,
            Err(StoreError::NotSupported(_)) => return state.add_to_feed(keys).await,
            Err(error) => return Err(error),
        };

        let earlier = state.last_writes.get_or_insert_with(|| {
            tokio::spawn(move_to_feed_later(Arc::downgrade(&self.0)));
            EarlierWrites { keys: Vec::new(), revisions: Vec::new(), since }
        });
        earlier.keys.extend_from_slice(keys);
        earlier.revisions.extend(revisions);
        Ok(())
    }
}

async fn move_to_feed_later(state: Weak<Mutex<WatchState>>) {
    loop {
        tokio::time::sleep(WATCH_FEED_INTERVAL).await;
        let Some(state) = state.upgrade() else { return };

        let result = Box::pin(async { state.lock().await.move_to_feed().await }).await;
        if matches!(result, Ok(()) | Err(StoreError::NotSupported(_))) {
            return;
        }
    }
}

impl WatchState {
    async fn has_seen_write(&self) -> Result<bool, StoreError> {
        if let Some(gaps) = self.feed_gaps {
            match self.watched.read_feed(&*self.store).await {
                Ok(current_gaps) if current_gaps == gaps => {}
                Ok(_) | Err(StoreError::NotSupported(_)) => return Ok(true),
                Err(error) => return Err(error),
            }
        }
        if let Some(earlier) = &self.last_writes
            && !earlier.are_still_last(&*self.store).await?
        {
            return Ok(true);
        }

        Ok(self.has_failed || self.watched.has_counted_more(&self.write_counts))
    }

    async fn add_to_feed(&mut self, keys: &[Key]) -> Result<(), StoreError> {
        // The changes from before the watch must have been counted before it takes its counts.
        let gaps = self.watched.read_feed(&*self.store).await?;
        self.feed_gaps.get_or_insert(gaps);
        self.write_counts.extend(self.watched.add(keys));
        self.watched.follow_feed(&self.store);
        Ok(())
    }

    /// Makes the keys that rely on the last writes rely on the feed instead.
    async fn move_to_feed(&mut self) -> Result<(), StoreError> {
        let Some(keys) = self.last_writes.as_ref().map(|earlier| earlier.keys.clone()) else {
            return Ok(());
        };
        let kept_counts = self.write_counts.len();
        self.add_to_feed(&keys).await?;

        // The last writes cover the time before the feed took over.
        if let Some(earlier) = &self.last_writes {
            match earlier.are_still_last(&*self.store).await {
                Ok(are_unchanged) => self.has_failed |= !are_unchanged,
                Err(error) => {
                    self.watched.remove(keys.iter());
                    self.write_counts.truncate(kept_counts);
                    return Err(error);
                }
            }
        }
        self.last_writes = None;
        Ok(())
    }
}

impl Drop for WatchState {
    fn drop(&mut self) {
        self.watched.remove(self.write_counts.iter().map(|(key, _)| key));
    }
}

impl EarlierWrites {
    async fn are_still_last(&self, store: &dyn Store) -> Result<bool, StoreError> {
        let current = store.read_last_writes(&self.keys).await?;

        let (started, started_at) = self.since;
        let forgotten_at = started_at.plus_seconds(current.remembered_for.as_secs());
        let may_have_forgotten = started.elapsed() >= current.remembered_for
            || store.time().is_some_and(|now| now >= forgotten_at);
        if may_have_forgotten {
            return Ok(false);
        }

        // The store may have forgotten a write from before the watch, but none since.
        let mut revisions = current.revisions.iter().zip(&self.revisions);
        Ok(revisions.all(|(current, earlier)| current.is_none() || current == earlier))
    }
}
