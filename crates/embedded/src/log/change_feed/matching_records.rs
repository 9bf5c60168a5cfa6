//! Tells a watcher that was woken which log records match its prefix, so that its next read of the
//! change feed can skip all other records.

use kvstore_types::FeedCursor;

/// The positions of the records that match a woken watcher, which let it skip all other records.
#[derive(Debug, Clone, Default)]
pub struct MatchingRecords {
    /// The cursor before each matching record.
    pub(super) cursors: Vec<FeedCursor>,
    /// No other records match up to this cursor.
    pub(super) end: FeedCursor,
}

impl MatchingRecords {
    /// Returns the cursor before the next matching record, or `None` if there is nothing to skip.
    pub(super) fn skip(&self, from: &FeedCursor) -> Option<FeedCursor> {
        let is_inside_record = from.changes > 0;
        let is_past_known_records = from.record >= self.end.record;
        if is_inside_record || is_past_known_records {
            return None;
        }

        // If no match is left, everything up to `end` can be skipped.
        let next_index = self.cursors.partition_point(|cursor| cursor.record < from.record);
        let target = self.cursors.get(next_index).unwrap_or(&self.end);
        if target.record > from.record { Some(*target) } else { None }
    }
}
