//! Finds the log record after a watcher's cursor, selects the changes in it that match the
//! watcher's query, and reserves memory for them. `page.rs` turns those changes into events.
//!
//! For example, the cursor `record: 7, changes: 3` resumes at change 3 of record 8. The error
//! `Purged` means that this record is gone or belongs to another history. `WouldBlock` means that
//! the log files are needed, but the read tier does not allow the disk.

use std::sync::Arc;

use kvstore_storage::{Budget, EngineError};
use kvstore_types::{FeedCursor, FeedQuery};

use super::{
    applied::AppliedRecord,
    history::{HistoryReader, ReadableLog},
    key_index::scan_for_prefix,
    page_memory::{MatchSize, PageMemory},
};
use crate::{
    log::{
        commit_record::{CommitRecord, KeyChange, add_values},
        wal::{RawWalRecord, RecordId},
    },
    read_tier::ReadTier,
};

pub(super) struct RecordMatcher<'a> {
    history: &'a dyn ReadableLog,
    /// Created on the first read from the log files.
    records: Option<Box<dyn HistoryReader + 'a>>,
    query: &'a FeedQuery,
    tier: ReadTier,
    pub(super) memory: PageMemory,
}

/// A record and the changes in it that the page should contain.
pub(super) struct MatchedRecord {
    pub(super) record: Arc<AppliedRecord>,
    /// The indexes of the unread changes that match the query, in commit order.
    pub(super) indexes: Vec<usize>,
}

/// The result of matching the entry headers of a record in the log files against a query.
#[derive(Default)]
struct MatchedHeaders {
    /// All changes of the record, with empty values.
    changes: Vec<KeyChange>,
    /// The indexes of the unread changes that match the query, in commit order.
    indexes: Vec<usize>,
    needs_values: bool,
}

impl<'a> RecordMatcher<'a> {
    pub(super) fn new(
        history: &'a dyn ReadableLog,
        budget: &Budget,
        query: &'a FeedQuery,
        tier: ReadTier,
    ) -> Self {
        Self { history, records: None, query, tier, memory: PageMemory::new(budget) }
    }

    /// Finds the matching changes of a cached record and reserves memory for them. Falls back to
    /// the log files if the query needs values that were not cached.
    pub(super) fn match_cached(
        &mut self,
        from: &FeedCursor,
        record: Arc<AppliedRecord>,
    ) -> Result<MatchedRecord, EngineError> {
        if !is_next(from, record.id, record.predecessor_incarnation) {
            return Err(EngineError::Purged);
        }

        let indexes = record.matching_indexes(&self.query.prefix, changes_already_read(from));
        let size = MatchSize::measure(self.query, &record.keys, &indexes)?;
        if size.value_bytes > 0 && !record.has_values {
            return self.read_from_log(from);
        }

        self.memory.reserve(size.event_bytes + size.value_bytes)?;
        Ok(MatchedRecord { record, indexes })
    }

    /// Reads the record after `from` from the log files, finds its matching changes and reserves
    /// memory for them.
    pub(super) fn read_from_log(
        &mut self,
        from: &FeedCursor,
    ) -> Result<MatchedRecord, EngineError> {
        if self.tier != ReadTier::Disk {
            return Err(EngineError::WouldBlock);
        }

        // The reader calls the closure after it has read the entry headers, and loads the values
        // only if the closure returns `true`. Memory is thus reserved before the values are read.
        // The closure cannot return an error, so it leaves its result in `matched`.
        let mut matched = Ok(MatchedHeaders::default());
        let mut wants_values = |record: &RawWalRecord| {
            if !is_next(from, record.id, record.predecessor_incarnation) {
                return false;
            }
            matched = match_headers(record, from, self.query, &mut self.memory);
            matched.as_ref().is_ok_and(|matched| matched.needs_values)
        };

        let records = self.records.get_or_insert_with(|| self.history.records());
        let found = records.record_after(from, &mut wants_values)?;
        let MatchedHeaders { mut changes, indexes, .. } = matched?;

        // The closure skips a record that does not follow the cursor, but reports no error for it.
        let (raw, next) = found.ok_or(EngineError::Purged)?;
        if !is_next(from, raw.id, raw.predecessor_incarnation) {
            return Err(EngineError::Purged);
        }

        if !raw.values.is_empty() {
            add_values(&mut changes, raw.values)?;
        }
        let record = AppliedRecord::new(raw.id, raw.predecessor_incarnation, changes, next);
        Ok(MatchedRecord { record: Arc::new(record), indexes })
    }
}

/// Decodes the entry headers of a record, finds the changes after `from` that match the query, and
/// reserves memory for them.
fn match_headers(
    record: &RawWalRecord,
    from: &FeedCursor,
    query: &FeedQuery,
    memory: &mut PageMemory,
) -> Result<MatchedHeaders, EngineError> {
    let changes = CommitRecord::decode_headers(&record.entry_headers)?.keys;
    let indexes = scan_for_prefix(&changes, &query.prefix, changes_already_read(from));

    // The values of a record are read together, even if only one of them is needed.
    let size = MatchSize::measure(query, &changes, &indexes)?;
    let needs_values = size.value_bytes > 0;
    let value_bytes = if needs_values { record.values_len } else { 0 };
    memory.reserve(size.event_bytes + value_bytes)?;

    Ok(MatchedHeaders { changes, indexes, needs_values })
}

/// Returns whether a record directly follows a cursor. Record numbers can be reused, for example
/// after a restore, so this also compares the incarnation. The cursor's `run` is the incarnation of
/// the last record that was read, even partially.
const fn is_next(from: &FeedCursor, id: RecordId, predecessor_incarnation: u64) -> bool {
    let is_inside_record = from.changes > 0;
    let incarnation = if is_inside_record { id.incarnation } else { predecessor_incarnation };
    id.number == from.record + 1 && from.run == incarnation
}

/// Returns how many changes of the record after the cursor have already been read.
fn changes_already_read(from: &FeedCursor) -> usize {
    usize::try_from(from.changes).unwrap_or(usize::MAX)
}
