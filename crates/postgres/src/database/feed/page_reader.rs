//! Reads one page of changes without waiting, for `reader.rs`. The page comes from the recent
//! commits in memory if they include the cursor, and from the tables otherwise. `segment.rs`
//! describes the fields of a cursor.

use std::sync::Arc;

use kvstore_storage::{Budget, RejectionReason, ReservedRead, StoreError};
use kvstore_types::{FeedPage, FeedQuery};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::timeout,
};

use super::{
    advance::check_feed,
    log::read_segment,
    logged_values::read_logged_values,
    page_builder::{FeedPageBuilder, PageSpace},
    tail::LogTail,
};
use crate::database::{
    limits::{FEED_QUERIES_MAX, FEED_STATEMENT_COMMITS_MAX},
    pool::ConnectionPool,
};

pub(super) struct PageReader {
    pool: Arc<ConnectionPool>,
    /// The memory budget for feed pages. It is half of the store's budget, so that stalled watchers
    /// leave memory for other requests.
    budget: Budget,
    /// Limits the readers that query the tables, so that they cannot occupy the whole pool.
    queries: Semaphore,
}

/// A page, and whether it has examined the whole log.
pub(super) struct PageRead<Page> {
    pub(super) page: Page,
    /// Whether the log has further commits. This is only meaningful for a page without events.
    pub(super) has_more: bool,
}

impl PageReader {
    pub(super) fn new(pool: &Arc<ConnectionPool>, budget: &Budget) -> Self {
        Self {
            pool: Arc::clone(pool),
            budget: budget.sub_budget(budget.limit() / 2),
            queries: Semaphore::new(FEED_QUERIES_MAX),
        }
    }

    /// Selects the changes first, and reads any missing values once memory has been reserved.
    pub(super) async fn read(
        &self,
        tail: &LogTail,
        query: &FeedQuery,
    ) -> Result<PageRead<ReservedRead<FeedPage>>, StoreError> {
        check_feed(&self.pool)?;
        let PageRead { mut page, has_more } = match self.select_from_memory(tail, query)? {
            Some(page) => PageRead { page, has_more: false },
            None => Box::pin(self.select_from_tables(query)).await?,
        };

        let missing = page.missing_values();
        if !missing.is_empty() {
            let _permit = self.query_permit().await?;
            Box::pin(read_logged_values(&self.pool, missing)).await?;
        }

        Ok(PageRead { page: page.finish(), has_more })
    }

    /// Selects a page of changes from the recent commits in memory. Returns `None` if the cursor
    /// does not point into those commits. Only the tables can tell whether such a cursor is valid.
    fn select_from_memory<'a>(
        &self,
        tail: &LogTail,
        query: &'a FeedQuery,
    ) -> Result<Option<FeedPageBuilder<'a>>, StoreError> {
        let segments = tail.recent.borrow().segments_after(query.after.record);
        let Some(segments) = segments else { return Ok(None) };

        let mut page = FeedPageBuilder::new(query, &self.budget);
        for recent in &segments {
            let Some(commits) = recent.segment.after(&page.next) else { return Ok(None) };
            if !recent.has_prefix(&query.prefix) {
                page.next = recent.segment.end().cursor_after();
                continue;
            }

            if page.add(commits)? == PageSpace::Full {
                break;
            }
        }

        Ok(Some(page))
    }

    /// Selects a page of changes from the tables, without their values.
    async fn select_from_tables<'a>(
        &self,
        query: &'a FeedQuery,
    ) -> Result<PageRead<FeedPageBuilder<'a>>, StoreError> {
        let _permit = self.query_permit().await?;
        let until = query.after.record.saturating_add(FEED_STATEMENT_COMMITS_MAX);
        let no_value_prefixes = &[];
        let segment = read_segment(&self.pool, query, until, no_value_prefixes).await?;

        let mut page = FeedPageBuilder::new(query, &self.budget);
        let commits = segment.after(&query.after).ok_or(StoreError::Purged)?;
        page.add(commits)?;
        Ok(PageRead { page, has_more: segment.end().position == until })
    }

    async fn query_permit(&self) -> Result<SemaphorePermit<'_>, RejectionReason> {
        let wait = self.pool.time_limits().queue_wait;
        match timeout(wait, self.queries.acquire()).await {
            Ok(Ok(permit)) => Ok(permit),
            Ok(Err(_)) | Err(_) => Err(RejectionReason::DatabaseBusy),
        }
    }
}
