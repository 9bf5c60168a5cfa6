//! Serves a watcher's request for the next changes under a key prefix. The request reads the change
//! feed until it finds a match. If it reaches the end of the feed first, it sleeps until a matching
//! change arrives or its time is up.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_storage::{EngineError, NO_CHANGE_FEED, ReservedRead, StoreError};
use kvstore_types::{FeedCursor, FeedPage, FeedQuery};

use super::{EngineReader, reserved_bytes};
use crate::{
    engine::Engine,
    limits::CHANGES_SEARCH_MS_MAX,
    log::change_feed::{ChangeFeed, MatchingRecords},
    read_tier::ReadTier,
};

impl<E: Engine> EngineReader<E> {
    /// Returns the next page of changes that match `query`. If there are none, waits up to `wait`.
    pub async fn changes(
        &self,
        mut query: FeedQuery,
        wait: Duration,
    ) -> Result<ReservedRead<FeedPage>, StoreError> {
        let feed = self.engine.change_feed().ok_or(NO_CHANGE_FEED)?;
        let deadline = tokio::time::Instant::now() + wait;
        let search = SearchLimits {
            end: feed.end().record,
            until: Instant::now() + Duration::from_millis(CHANGES_SEARCH_MS_MAX),
        };

        // After a wakeup, `matches` holds the positions of the matching records, so that the next
        // read can skip all other records.
        let mut matches = MatchingRecords::default();
        loop {
            let mut page = self.read_feed_page(&feed, &query, &matches).await?;
            let has_events = !page.value.events.is_empty();
            if has_events || search.is_over(&page.value.next, deadline.into()) {
                return Ok(page);
            }

            query.after = page.value.next;
            let Some(mut registration) = feed.register_watcher(&query) else {
                // More records follow, so there is no need to wait.
                continue;
            };

            let wakeup = match registration.wait_until(deadline).await {
                Ok(wakeup) => wakeup,
                // The wait has timed out or the feed has closed, so return the empty page.
                Err(searched_until) => {
                    page.value.next = searched_until;
                    return Ok(page);
                }
            };

            // Each woken watcher has a time slot, so that many watchers cannot starve the writes.
            if wakeup.read_at > Instant::now() {
                tokio::time::sleep_until(wakeup.read_at.into()).await;
            }
            query.after = wakeup.after;
            matches = registration.matches();
        }
    }

    /// Reads one page from memory if possible, and otherwise from the log files on a reader thread.
    async fn read_feed_page(
        &self,
        feed: &Arc<ChangeFeed>,
        query: &FeedQuery,
        matches: &MatchingRecords,
    ) -> Result<ReservedRead<FeedPage>, StoreError> {
        match feed.read(query, matches, ReadTier::Memory) {
            Err(EngineError::WouldBlock) => {}
            from_memory => return Ok(from_memory?),
        }

        let feed = Arc::clone(feed);
        let query = query.clone();
        let matches = matches.clone();
        self.read_from_disk(&self.changes, reserved_bytes, move |_| {
            feed.read(&query, &matches, ReadTier::Disk)
        })
        .await
    }
}

/// The limits on a watcher's scan through changes that do not match its prefix.
struct SearchLimits {
    /// The last record when the scan started.
    end: u64,
    /// At this time, a lagging watcher gets an empty page that advances its cursor.
    until: Instant,
}

impl SearchLimits {
    /// Returns whether to respond with an empty page at `next`. A watcher that still has records to
    /// scan gets that page at `self.until`. A watcher that has caught up waits for new changes
    /// until its own `deadline`.
    fn is_over(&self, next: &FeedCursor, deadline: Instant) -> bool {
        let has_caught_up = next.record >= self.end;
        let ends_at = if has_caught_up { deadline } else { self.until };
        Instant::now() >= ends_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Without a limit, a lagging watcher could time out and restart from the same cursor forever.
    #[test]
    fn scan_of_non_matching_changes_is_time_limited() {
        let (now, later) = (Instant::now(), Instant::now() + Duration::from_secs(3_600));
        let at = |record| FeedCursor { record, ..FeedCursor::default() };
        let search = |until| SearchLimits { end: 9, until };
        assert!(
            search(now).is_over(&at(8), later),
            "the scan ran out of time before the watcher's deadline"
        );
        assert!(
            !search(later).is_over(&at(8), now),
            "there may be a match before the end of the log"
        );
        assert!(search(later).is_over(&at(9), now), "nothing matched and the deadline has passed");
        assert!(!search(now).is_over(&at(9), later), "the watcher should wait for new changes");
    }
}
