//! Defines `ChangeFeed`, the log of a store's changes in commit order (contract clause C30).

use std::time::Duration;

use async_trait::async_trait;
use kvstore_types::{FeedCursor, FeedPage, FeedQuery};

use crate::{ReservedRead, Store, StoreError};

/// The error for change feed requests to a store that keeps no log.
pub const NO_CHANGE_FEED: StoreError = StoreError::NotSupported("this store has no change feed");

/// While the store keeps no log, each method returns [`StoreError::NotSupported`] with the cause.
#[async_trait]
pub trait ChangeFeed: Send + Sync {
    /// Checks that the feed is available. This is cheap and never waits.
    fn check(&self) -> Result<(), StoreError>;

    /// Returns the cursor that follows all changes currently visible to reads.
    async fn end(&self) -> Result<FeedCursor, StoreError>;

    /// Reads the changes after a cursor. If there are none yet, waits for up to `wait`. Returns
    /// [`StoreError::Purged`] if they are no longer retained or the cursor is from another store.
    async fn changes(
        &self,
        query: FeedQuery,
        wait: Duration,
    ) -> Result<ReservedRead<FeedPage>, StoreError>;
}

/// These call the methods of [`ChangeFeed`], or return [`NO_CHANGE_FEED`].
impl dyn Store {
    pub fn check_change_feed(&self) -> Result<(), StoreError> {
        self.change_feed().ok_or(NO_CHANGE_FEED)?.check()
    }

    pub async fn changes_end(&self) -> Result<FeedCursor, StoreError> {
        self.change_feed().ok_or(NO_CHANGE_FEED)?.end().await
    }

    pub async fn read_changes(
        &self,
        query: FeedQuery,
        wait: Duration,
    ) -> Result<ReservedRead<FeedPage>, StoreError> {
        self.change_feed().ok_or(NO_CHANGE_FEED)?.changes(query, wait).await
    }
}
