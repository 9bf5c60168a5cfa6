//! `Store`: what the service tier calls. Every deployment is one.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use kvstore_types::{
    Consistency, Entry, FeedCursor, FeedPage, FeedQuery, Key, Outcome, Page, Projection,
    RangeQuery, RestoreBatch, RestoreOutcome, Revision, Timestamp, WriteBatch,
};

use crate::{
    ArchiveSource, ClusterStatus, MembershipChange, StoreState, backup::checkpoint::Checkpoint,
    budget::Reserved, error::StoreError,
};

/// Where another system keeps the data, it tells of changes too.
pub const NO_CHANGE_FEED: StoreError = StoreError::NotSupported(
    "only the embedded store tells of changes; PostgreSQL has LISTEN and logical replication",
);

/// Takes the value of a key, or its absence, and says whether it wants the next one.
pub type ValueVisitor<'a> = dyn FnMut(Option<&Bytes>) -> bool + Send + 'a;

/// A key-value store that keeps the [`contract`](crate::contract).
///
/// What it reads is in the memory budget from before it is read until the last handle to it is dropped.
#[async_trait]
pub trait Store: Send + Sync + 'static {
    /// Reads one key. A value over 4 KiB holds its own share of the budget, except the access document.
    async fn read(
        &self,
        key: &Key,
        projection: Projection,
        consistency: Consistency,
    ) -> Result<Option<Entry>, StoreError>;

    /// Reads many keys from one snapshot, in their order.
    async fn read_many(
        &self,
        keys: &[Key],
        consistency: Consistency,
    ) -> Result<Reserved<Vec<Option<Entry>>>, StoreError>;

    /// Reads keys in their order, each at a moment no earlier than the one before, and shows each value until `show` says `false`. It may
    /// end early, after one key at least. A store with an entry cache copies nothing but what `show` does.
    ///
    /// # Errors
    /// See [`StoreError`]. It is about the first key that was not shown.
    async fn read_each(
        &self,
        keys: &[&str],
        consistency: Consistency,
        visit: &mut ValueVisitor<'_>,
    ) -> Result<(), StoreError> {
        let keys: Vec<Key> = keys.iter().map_while(|key| Key::new(key).ok()).collect();
        let Some(first) = keys.first() else {
            visit(None);
            return Ok(());
        };
        if keys.len() > 1
            && let Ok(entries) = self.read_many(&keys, consistency).await
        {
            let _ = entries
                .value
                .iter()
                .all(|entry| visit(entry.as_ref().and_then(|entry| entry.value.as_ref())));
        } else {
            visit(
                self.read(first, Projection::Full, consistency)
                    .await?
                    .and_then(|entry| entry.value)
                    .as_ref(),
            );
        }
        Ok(())
    }

    /// Store time, which expiry follows, where this process keeps it.
    fn time(&self) -> Option<Timestamp> {
        None
    }

    /// Reads one page.
    async fn read_range(
        &self,
        scan: &RangeQuery,
        consistency: Consistency,
    ) -> Result<Reserved<Page>, StoreError>;

    /// Applies a batch, and answers once its outcome is durable. Dropping the future withdraws a batch that is still waiting;
    /// one that was taken goes on.
    ///
    /// # Errors
    /// [`StoreError::is_not_applied`] tells whether the batch certainly took no effect.
    async fn write(&self, batch: Arc<WriteBatch>) -> Result<Outcome, StoreError>;

    /// Makes a consistent copy of all contents (C26), to be read in peace while writes go on. Each store says for itself whether it can; one that wraps another asks that one.
    ///
    /// # Errors
    /// [`StoreError::NotSupported`] where another system keeps the data, and makes the copies; [`StoreError::Checkpoint`] where the
    /// copy failed.
    async fn checkpoint(&self) -> Result<Checkpoint, StoreError>;

    /// What a continuous archive reads, where the store was opened with one.
    fn archive_source(&self) -> Option<Arc<dyn ArchiveSource>> {
        None
    }

    /// Restores entries with all their metadata, and answers once that is durable.
    ///
    /// # Errors
    /// As for [`Store::write`].
    async fn restore(&self, batch: Arc<RestoreBatch>) -> Result<RestoreOutcome, StoreError>;

    /// The place in the history of changes after all that reads show now.
    ///
    /// # Errors
    /// [`StoreError::NotSupported`] where the store keeps no changes.
    fn changes_end(&self) -> Result<FeedCursor, StoreError> {
        Err(NO_CHANGE_FEED)
    }

    /// Reads the changes after a place, in the order of their commits (C30). Where there are none yet, waits for them for as long as this.
    ///
    /// # Errors
    /// [`StoreError::Purged`] where they are not kept any more, or the place is another store's; [`StoreError::NotSupported`].
    async fn read_changes(
        &self,
        _query: FeedQuery,
        _wait: Duration,
    ) -> Result<Reserved<FeedPage>, StoreError> {
        Err(NO_CHANGE_FEED)
    }

    /// Changes which nodes hold the data together.
    ///
    /// # Errors
    /// [`StoreError::Members`] where it can't be; [`StoreError::NotSupported`] of a store without such nodes.
    async fn change_members(&self, _change: MembershipChange) -> Result<(), StoreError> {
        Err(StoreError::NotSupported("this node is not one of a cluster"))
    }

    /// The revision up to which a stale read on this node shows all changes.
    fn applied_revision(&self) -> Revision;

    /// What tells its data from all others, where this process keeps them.
    fn identity(&self) -> Option<String> {
        None
    }

    /// What it can't do, or does in a weaker form. A store that wraps another asks that one.
    fn capabilities(&self) -> Capabilities;

    /// The status of the store; cheap, and it never waits for a write.
    fn status(&self) -> Status;

    /// Reads something small through the whole data tier and says how long it took.
    async fn probe(&self) -> Result<Duration, StoreError>;

    /// Refuses new writes, finishes those that were taken, and releases the data. Can be called again.
    ///
    /// # Errors
    /// [`StoreError::Unknown`]: a write that was taken does not end. Any other: the last flush failed, and what was acknowledged is safe in
    /// the log all the same.
    async fn shutdown(&self) -> Result<(), StoreError>;

    /// Resolves when the store can't go on (a write or sync failed): the process must exit, since what the failed write left
    /// behind is not known.
    async fn failed(&self) -> String;

    /// Whether a store that failed goes on once it is opened again, in the same process too: nothing of what it left behind is unknown.
    fn can_be_reopened(&self) -> bool {
        false
    }
}

/// What a store does, of what not every store can.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capabilities {
    /// Revisions and stamps follow the order of commits in the whole store, not only per key. So a revision says what a reader has seen,
    /// and a stamp moves store time on for all keys.
    pub store_wide_order: bool,
    /// Reads of several keys, and pages, show one moment (C1, C4, C5, C9). Without it, each entry is whole and as new as C4 says, but a batch
    /// may be seen in part while it is being committed, and so may what a write that changes nothing rests on.
    pub common_snapshot: bool,
}

#[derive(Debug, Clone)]
pub struct Status {
    /// The backend's name: `embedded`, `memory`, `postgres`.
    pub backend: &'static str,
    pub state: StoreState,
    /// Why it refuses writes though it reads, and what to do.
    pub problem: Option<String>,
    pub applied: Revision,
    /// Free bytes on the disk that holds the data, where there is one.
    pub disk_free_bytes: Option<u64>,
    /// Bytes that the data takes on disk, where there is one.
    pub disk_used_bytes: Option<u64>,
    /// The status of the cache before it, where there is one.
    pub cache: Option<CacheStatus>,
    /// The nodes that hold the data together, where there are several.
    pub cluster: Option<ClusterStatus>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CacheStatus {
    /// What keeps the entries: `redis`.
    pub backend: &'static str,
    /// `on`, `closed` (it works, but entries do not count now) or `off`.
    pub state: &'static str,
    /// How long it took to answer when it was last asked.
    pub latency: Option<Duration>,
}
