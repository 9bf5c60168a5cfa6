//! Reads one page of the change feed from a watcher's cursor, one log record at a time. In a
//! cursor, `record` is the number of the last record that was read completely.
//!
//! A page ends when it is full, at the end of the feed, or when its time slice is used up.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_storage::{EngineError, ReservedRead};
use kvstore_types::{FeedPage, FeedQuery};

use super::{
    ChangeFeed, applied::AppliedRecord, matching_records::MatchingRecords, page::FeedPageBuilder,
};
use crate::{
    limits::{CHANGES_SLICE_MS_MAX, CHANGES_SLICE_RECORDS_MIN},
    read_tier::ReadTier,
};

impl ChangeFeed {
    /// Reads the changes after the query's cursor. `matches` lets the read skip records that are
    /// known not to match.
    ///
    /// # Errors
    /// Returns [`EngineError::Purged`] if the cursor is no longer in the log or never was. Also
    /// fails if a read fails or would block.
    pub fn read(
        &self,
        query: &FeedQuery,
        matches: &MatchingRecords,
        tier: ReadTier,
    ) -> Result<ReservedRead<FeedPage>, EngineError> {
        let deadline = Instant::now() + Duration::from_millis(CHANGES_SLICE_MS_MAX);
        self.read_until(query, matches, tier, deadline)
    }

    pub(super) fn read_until(
        &self,
        query: &FeedQuery,
        matches: &MatchingRecords,
        tier: ReadTier,
        deadline: Instant,
    ) -> Result<ReservedRead<FeedPage>, EngineError> {
        let (_, readable) = self.history();
        if !readable.contains(&query.after) {
            return Err(EngineError::Purged);
        }
        let end = readable.end;

        let mut next = query.after;
        let mut page = FeedPageBuilder::new(&*self.history, &self.budget, query, tier);
        while next.record < end.record && !page.is_full() {
            let has_read_minimum = next.record >= query.after.record + CHANGES_SLICE_RECORDS_MIN;
            if has_read_minimum && Instant::now() >= deadline {
                break;
            }

            if let Some(skipped_to) = matches.skip(&next) {
                next = skipped_to;
                continue;
            }

            let cached = self.cached_record(next.record + 1);
            match page.add_record(&next, cached) {
                Ok(cursor) => next = cursor,
                // Return the events that were already read. The next read retries this record.
                Err(EngineError::WouldBlock | EngineError::OutOfMemory) if page.has_events() => {
                    break;
                }
                Err(error) => return Err(error),
            }
        }

        // Use the canonical end cursor, which differs from `next` if the log continues in a new
        // file.
        let next = if next.record == end.record { end } else { next };
        Ok(page.finish(next))
    }

    /// Returns a record if it is cached in memory.
    pub(super) fn cached_record(&self, number: u64) -> Option<Arc<AppliedRecord>> {
        let tail = self.tail.read();
        // `publish` caches records only for a limited time after the last renewal. Renewing takes
        // the write lock, so renewing on every read would serialize all readers.
        let needs_renewal = tail.latest.needs_renewal();
        let cached_record = tail.latest.get(number);
        drop(tail);

        if needs_renewal {
            self.tail.write().latest.renew();
        }
        cached_record
    }
}
