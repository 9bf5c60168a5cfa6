//! Defines `ChangeFeed`, which searches the change log for a reader and waits for new changes.
//!
//! A commit is readable only after `kv_advance()` has numbered it. Before a read concludes that
//! there are no changes, it therefore waits for [`LogTail`] to start and to finish its next call of
//! that function.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use kvstore_storage::{Budget, ReservedRead, StoreError};
use kvstore_types::{FeedCursor, FeedPage, FeedQuery};
use tokio::{
    sync::watch,
    time::{Instant, timeout, timeout_at},
};

use super::{
    advance::check_feed,
    numbering_calls::CallNumber,
    page_reader::{PageRead, PageReader},
    recent_commits::RecentCommits,
    tail::LogTail,
};
use crate::database::{
    background::BackgroundTask,
    limits::{DATABASE_LOCK_MS_MAX, FEED_SEARCH_MS_MAX},
    pool::ConnectionPool,
};

pub(in crate::database) struct ChangeFeed {
    pool: Arc<ConnectionPool>,
    pub(super) tail: Arc<LogTail>,
    task: BackgroundTask,
    pages: PageReader,
}

/// The progress of one read.
struct FeedRead {
    /// The query, whose cursor advances past the commits that have been examined.
    query: FeedQuery,
    started_at: Instant,
    recent: watch::Receiver<RecentCommits>,
}

enum SearchResult {
    /// The read ends with this page.
    Finished(ReservedRead<FeedPage>),
    /// The search has reached the end of the log without a match, so this page is empty.
    EndOfLog(ReservedRead<FeedPage>),
}

#[async_trait]
impl kvstore_storage::ChangeFeed for ChangeFeed {
    fn check(&self) -> Result<(), StoreError> {
        check_feed(&self.pool)
    }

    async fn end(&self) -> Result<FeedCursor, StoreError> {
        let log_end = self.tail.end().await?;
        Ok(log_end.id.cursor_after())
    }

    /// Reads the changes after a cursor. A read that does not wait sees every write that was
    /// acknowledged before it began. A read that waits returns as soon as it has any change.
    async fn changes(
        &self,
        query: FeedQuery,
        wait: Duration,
    ) -> Result<ReservedRead<FeedPage>, StoreError> {
        let started_at = Instant::now();
        let next_call = self.tail.calls.next_call();
        // The tail polls the log for new commits until this guard is dropped.
        let _polling_guard = if wait.is_zero() { None } else { Some(self.tail.follow(&query)) };
        let mut read = FeedRead { query, started_at, recent: self.tail.recent.subscribe() };

        let numbering = if wait.is_zero() {
            self.tail.calls.wait_for(next_call).await.map(drop)
        } else {
            if let Some(page) = self.wait_for_changes(&mut read, wait).await? {
                return Ok(page);
            }
            self.wait_briefly_for_call(next_call).await
        };

        // A failed call matters only for an empty page, because the commits that were numbered
        // before can still be served.
        match self.search(&mut read).await? {
            SearchResult::Finished(page) => Ok(page),
            SearchResult::EndOfLog(empty_page) => numbering.map(|()| empty_page),
        }
    }
}

impl ChangeFeed {
    pub(in crate::database) fn start(pool: &Arc<ConnectionPool>, budget: &Budget) -> Self {
        let tail = Arc::new(LogTail::new());
        let task = BackgroundTask::spawn({
            let tail = Arc::clone(&tail);
            let pool = Arc::clone(pool);
            async move { tail.run(&pool).await }
        });

        Self { pool: Arc::clone(pool), tail, task, pages: PageReader::new(pool, budget) }
    }

    pub(in crate::database) fn stop(&self) {
        self.task.stop();
        self.tail.stop();
    }

    /// Searches again whenever the tail finds commits. Returns `None` once `wait` is over.
    async fn wait_for_changes(
        &self,
        read: &mut FeedRead,
        wait: Duration,
    ) -> Result<Option<ReservedRead<FeedPage>>, StoreError> {
        loop {
            if let SearchResult::Finished(page) = self.search(read).await? {
                return Ok(Some(page));
            }

            let deadline = read.started_at + wait;
            let has_new_commits = Instant::now() < deadline
                && timeout_at(deadline, read.recent.changed()).await.is_ok();
            if !has_new_commits {
                return Ok(None);
            }
        }
    }

    /// Waits briefly for a call of `kv_advance()`, which may not have finished yet if the reader's
    /// own wait was very short. A call that takes longer does not fail the read.
    async fn wait_briefly_for_call(&self, call: CallNumber) -> Result<(), StoreError> {
        match timeout(Duration::from_millis(DATABASE_LOCK_MS_MAX), self.tail.calls.wait_for(call))
            .await
        {
            Ok(log_end) => log_end.map(drop),
            Err(_) => Ok(()),
        }
    }

    /// Reads pages until one has a matching change or the log ends.
    async fn search(&self, read: &mut FeedRead) -> Result<SearchResult, StoreError> {
        loop {
            let is_stopped = read.recent.borrow_and_update().is_stopped;
            let PageRead { page, has_more } = self.pages.read(&self.tail, &read.query).await?;
            read.query.after = page.value.next;

            if !page.value.events.is_empty() || is_stopped {
                return Ok(SearchResult::Finished(page));
            }
            if !has_more {
                return Ok(SearchResult::EndOfLog(page));
            }

            // A reader that is far behind may examine many commits without a match. After the time
            // limit, that reader gets an empty page that advances its cursor.
            if read.started_at.elapsed() > Duration::from_millis(FEED_SEARCH_MS_MAX) {
                return Ok(SearchResult::Finished(page));
            }
        }
    }
}
