//! Defines `ChangeFeed`, which serves pages of changes from memory or from the tables, and waits for
//! new ones.
//!
//! A commit is readable only after a *call* of the SQL function `kv_advance()` has numbered it. A
//! background task, the *tail*, makes these calls and keeps the recent commits in memory. A read
//! therefore cannot conclude that there are no changes until a call that began after it has ended:
//!
//! - A read that does not wait requests such a call first, and starts in `ReadPhase::Finishing`.
//! - A read that waits starts in `ReadPhase::Waiting`, and searches again whenever the tail finds
//!   commits. At its deadline, it waits briefly for such a call and searches one last time.
//!
//! The number of a commit is its *position*. The `record` of a cursor is the position of the last
//! commit that was read completely. A *segment* is a run of consecutive commits, and its `start` is
//! the commit before the first one.

use std::{sync::Arc, time::Duration};

use kvstore_storage::{Budget, RejectionReason, ReservedRead, StoreError};
use kvstore_types::{FeedCursor, FeedPage, FeedQuery};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, timeout, timeout_at},
};

use super::{
    page::FeedPageBuilder,
    tail::{CallNumber, RecentChanges, RecentSegment},
};
use crate::database::{
    background::BackgroundTask,
    limits::{
        DATABASE_LOCK_MS_MAX, FEED_QUERIES_MAX, FEED_SEARCH_MS_MAX, FEED_STATEMENT_COMMITS_MAX,
    },
    shared::PostgresState,
};

pub(in crate::database) struct ChangeFeed {
    shared: Arc<PostgresState>,
    pub(super) tail: Arc<RecentChanges>,
    task: BackgroundTask,
    /// The memory budget for feed pages. It is half of the store's budget, so that stalled watchers
    /// leave memory for other requests.
    budget: Budget,
    /// Limits the readers that query the tables, so that they cannot occupy the whole pool.
    queries: Semaphore,
}

/// A page, and whether the log has more commits to examine. The flag is only meaningful for a page
/// without events.
struct PageRead {
    page: ReservedRead<FeedPage>,
    has_more: bool,
}

/// Whether a read that has found no changes may wait for some.
enum ReadPhase {
    Waiting,
    /// The read ends as soon as it has reached the end of the log. `numbering` is the result of the
    /// call that numbered the latest commits. Its error is reported only if the page is empty,
    /// because the commits that were numbered before can still be served.
    Finishing {
        numbering: Result<(), StoreError>,
    },
}

impl ChangeFeed {
    pub(in crate::database) fn start(shared: &Arc<PostgresState>) -> Self {
        let tail = Arc::new(RecentChanges::new());
        let task = BackgroundTask::spawn({
            let tail = Arc::clone(&tail);
            let shared = Arc::clone(shared);
            async move { tail.run(&shared).await }
        });

        Self {
            shared: Arc::clone(shared),
            tail,
            task,
            budget: shared.budget.sub_budget(shared.budget.limit() / 2),
            queries: Semaphore::new(FEED_QUERIES_MAX),
        }
    }

    pub(in crate::database) fn stop(&self) {
        self.task.stop();
        self.tail.stop();
    }

    pub(in crate::database) fn check(&self) -> Result<(), StoreError> {
        self.shared.check_feed()
    }

    pub(in crate::database) async fn end(&self) -> Result<FeedCursor, StoreError> {
        let log_end = self.tail.end(self.tail.next_call()).await?;
        Ok(log_end.id.cursor_after())
    }

    /// Reads the changes after a cursor. A read that does not wait sees every write that was
    /// acknowledged before it began. A read that waits returns as soon as it has any change.
    pub(in crate::database) async fn read(
        &self,
        mut query: FeedQuery,
        wait: Duration,
    ) -> Result<ReservedRead<FeedPage>, StoreError> {
        let started_at = Instant::now();
        // `call` is the number of the next call to begin, and `tail.end(call)` waits for its end.
        let call = self.tail.next_call();
        // The tail polls the log for new commits until this guard is dropped.
        let _polling_guard = if wait.is_zero() { None } else { Some(self.tail.follow(&query)) };

        let mut phase = if wait.is_zero() {
            ReadPhase::Finishing { numbering: self.tail.end(call).await.map(drop) }
        } else {
            ReadPhase::Waiting
        };

        let mut recent = self.tail.recent.subscribe();
        loop {
            let is_stopped = recent.borrow_and_update().is_stopped;
            let PageRead { page, has_more } = self.read_page(&query).await?;
            query.after = page.value.next;

            // A reader that is far behind may examine many commits without a match. After the time
            // limit, that reader gets an empty page that advances its cursor.
            let is_search_over =
                has_more && started_at.elapsed() > Duration::from_millis(FEED_SEARCH_MS_MAX);
            if !page.value.events.is_empty() || is_stopped || is_search_over {
                return Ok(page);
            }

            if has_more {
                continue;
            }
            if let ReadPhase::Finishing { numbering } = phase {
                return numbering.map(|()| page);
            }

            let deadline = started_at + wait;
            let has_new_commits =
                Instant::now() < deadline && timeout_at(deadline, recent.changed()).await.is_ok();
            if !has_new_commits {
                phase = ReadPhase::Finishing { numbering: self.wait_for_numbering(call).await };
            }
        }
    }

    /// Waits briefly for a call of `kv_advance()`, which may not have finished yet if the reader's
    /// own wait was very short. A call that takes longer does not fail the read.
    async fn wait_for_numbering(&self, call: CallNumber) -> Result<(), StoreError> {
        match timeout(Duration::from_millis(DATABASE_LOCK_MS_MAX), self.tail.end(call)).await {
            Ok(log_end) => log_end.map(drop),
            Err(_) => Ok(()),
        }
    }

    /// Selects the changes first, and reads any missing values once memory has been reserved.
    async fn read_page(&self, query: &FeedQuery) -> Result<PageRead, StoreError> {
        self.check()?;
        let (mut page, has_more) = match self.select_from_memory(query)? {
            Some(page) => (page, false),
            None => Box::pin(self.select_from_tables(query)).await?,
        };

        let missing = page.missing_values();
        if !missing.is_empty() {
            let _permit = self.query_permit().await?;
            Box::pin(self.shared.read_logged_values(missing)).await?;
        }

        Ok(PageRead { page: page.finish(), has_more })
    }

    /// Selects a page of changes from the recent commits in memory. Returns `None` if the cursor
    /// does not point into those commits. Only the tables can tell whether such a cursor is valid.
    fn select_from_memory<'a>(
        &self,
        query: &'a FeedQuery,
    ) -> Result<Option<FeedPageBuilder<'a>>, StoreError> {
        let segments: Vec<Arc<RecentSegment>> = {
            let segments = &self.tail.recent.borrow().segments;
            // The cursor points into the last segment that starts at or before it.
            let started_count = segments
                .partition_point(|recent| recent.segment.start.position <= query.after.record);
            let Some(cursor_segment) = started_count.checked_sub(1) else {
                return Ok(None);
            };
            segments.range(cursor_segment..).cloned().collect()
        };

        let mut page = FeedPageBuilder::new(query, &self.budget);
        for recent in &segments {
            let Some(commits) = recent.segment.after(&page.next) else { return Ok(None) };
            if !recent.has_prefix(&query.prefix) {
                page.next = recent.segment.end().cursor_after();
                continue;
            }

            let has_added_all = page.add(commits)?;
            if !has_added_all {
                break;
            }
        }

        Ok(Some(page))
    }

    /// Selects a page of changes from the tables, without their values. Also returns whether the
    /// log continues after the commits that were examined.
    async fn select_from_tables<'a>(
        &self,
        query: &'a FeedQuery,
    ) -> Result<(FeedPageBuilder<'a>, bool), StoreError> {
        let _permit = self.query_permit().await?;
        let until = query.after.record.saturating_add(FEED_STATEMENT_COMMITS_MAX);
        let no_value_prefixes = &[];
        let segment = self.shared.read_segment(query, until, no_value_prefixes).await?;

        let mut page = FeedPageBuilder::new(query, &self.budget);
        let commits = segment.after(&query.after).ok_or(StoreError::Purged)?;
        page.add(commits)?;
        Ok((page, segment.end().position == until))
    }

    async fn query_permit(&self) -> Result<SemaphorePermit<'_>, RejectionReason> {
        let wait = self.shared.pool.time_limits.queue_wait;
        let permit = timeout(wait, self.queries.acquire()).await;
        permit.ok().and_then(Result::ok).ok_or(RejectionReason::DatabaseBusy)
    }
}
