//! Builds a page of changes from memory or from the log files, and reserves memory for it.
//!
//! A log *record* holds the changes of one commit group, which can contain several atomic write
//! *batches*. A page may end inside a record, but never inside a batch.
//!
//! A cursor names the last record that was read completely, and counts the changes that were read
//! from the next one. For example, `record: 7, changes: 3` resumes at index 3 of record 8. The
//! count includes the changes that did not match the query.
//!
//! An *incarnation* identifies one run of a log writer. Each record names its own incarnation and
//! that of its predecessor, which tells apart records that have the same number.
//!
//! `Purged` means that the cursor's next record is gone or belongs to another history.
//! `WouldBlock` means that the log files are needed, but the read tier does not allow the disk.

use std::sync::Arc;

use kvstore_storage::{Budget, EngineError, Reservation};
use kvstore_types::{
    ChangeEvent, Entry, FeedCursor, FeedQuery, Projection,
    limits::{ITEM_OVERHEAD_BYTES, PAGE_BYTES_MAX},
};

use super::{
    applied::{AppliedRecord, scan_for_prefix},
    history::{HistoryReader, ReadableLog},
};
use crate::{
    engine::read_tier::ReadTier,
    log::{
        commit_record::{CommitRecord, KeyChange, NewState, add_values},
        wal::{RawWalRecord, RecordId},
    },
};

pub(super) struct FeedPageBuilder<'a> {
    history: &'a dyn ReadableLog,
    /// Created on the first read from the log files.
    records: Option<Box<dyn HistoryReader + 'a>>,
    /// The limit of the feed's memory budget, from which the size limits of a page are derived.
    budget_bytes: u64,
    query: &'a FeedQuery,
    tier: ReadTier,
    pub(super) events: Vec<ChangeEvent>,
    pub(super) reservation: Reservation,
}

/// A record and the changes in it that the page should contain.
struct MatchedRecord {
    record: Arc<AppliedRecord>,
    /// The indexes of the unread changes that match the query, in commit order.
    indexes: Vec<usize>,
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

impl<'a> FeedPageBuilder<'a> {
    pub(super) fn new(
        history: &'a dyn ReadableLog,
        budget: &Budget,
        query: &'a FeedQuery,
        tier: ReadTier,
    ) -> Self {
        Self {
            history,
            records: None,
            budget_bytes: budget.limit(),
            query,
            tier,
            events: Vec::new(),
            reservation: budget.empty_reservation(),
        }
    }

    pub(super) fn is_full(&self) -> bool {
        let bytes_max = (PAGE_BYTES_MAX as u64).min(self.budget_bytes / 8);
        self.events.len() >= self.query.limit || self.reservation.bytes() >= bytes_max
    }

    /// Adds the matching changes of the record after `from`, reading the record from the log files
    /// unless it is in memory. Returns the cursor after the record, or a cursor within it if the
    /// page filled up.
    pub(super) fn add_record(
        &mut self,
        from: &FeedCursor,
        in_memory: Option<Arc<AppliedRecord>>,
    ) -> Result<FeedCursor, EngineError> {
        let MatchedRecord { record, indexes } = match in_memory {
            Some(record) => self.match_cached(from, record)?,
            None => self.read_from_log(from)?,
        };

        let Some(changes_read) = self.add_changes(&record.keys, &indexes)? else {
            return Ok(record.end(from.store));
        };

        // The page ends inside the record. The cursor's `record` therefore stays unchanged, but its
        // `run` must name the partially read record (see `is_next`).
        Ok(FeedCursor { run: record.id.incarnation, changes: changes_read as u64, ..*from })
    }

    /// Finds the matching changes of a cached record and reserves memory for them. Falls back to
    /// the log files if the query needs values that were not cached.
    fn match_cached(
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

        reserve_memory(
            &mut self.reservation,
            self.budget_bytes,
            size.event_bytes + size.value_bytes,
        )?;
        Ok(MatchedRecord { record, indexes })
    }

    /// Reads the record after `from` from the log files, finds its matching changes and reserves
    /// memory for them.
    fn read_from_log(&mut self, from: &FeedCursor) -> Result<MatchedRecord, EngineError> {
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
            matched =
                match_headers(record, from, self.query, &mut self.reservation, self.budget_bytes);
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

    /// Adds the changes at `indexes` to the page. If the page fills up before the end of the
    /// record, returns the index at which the next page must resume. That is always the start of a
    /// batch.
    fn add_changes(
        &mut self,
        changes: &[KeyChange],
        indexes: &[usize],
    ) -> Result<Option<usize>, EngineError> {
        let mut indexes = indexes.iter().copied().peekable();
        while let Some(index) = indexes.next() {
            let change = change_at(changes, index)?;
            self.add(change);
            if self.events.len() < self.query.limit {
                continue;
            }

            // The page is full, but a batch is never split.
            if let Some(&next) = indexes.peek()
                && is_same_batch(change, change_at(changes, next)?)
            {
                continue;
            }

            let next_batch = next_batch_start(changes, index, change);
            let is_inside_record = next_batch < changes.len();
            return Ok(is_inside_record.then_some(next_batch));
        }
        Ok(None)
    }

    fn add(&mut self, KeyChange { key, before, after }: &KeyChange) {
        // A put that has a previous entry but starts at version 1 recreated the key before its
        // expired entry had been deleted. The log has no change for that expiry, so report it here.
        let creates_key = matches!(after, NewState::Put(header, _) if header.version == 1);
        if creates_key && let Some(before) = before {
            self.events.push(ChangeEvent::Expired { key: key.clone(), revision: before.revision });
        }

        self.events.push(match after {
            NewState::Put(header, value) => ChangeEvent::Put(Entry {
                key: key.clone(),
                header: *header,
                media_type: value.media_type.clone(),
                value: (self.query.projection == Projection::Full).then(|| value.bytes.clone()),
            }),
            NewState::Deleted(revision) => {
                ChangeEvent::Deleted { key: key.clone(), revision: *revision }
            }
            // The record format allows an expiry without a previous entry, so that is not
            // corruption.
            NewState::Expired => ChangeEvent::Expired {
                key: key.clone(),
                revision: before.map(|before| before.revision).unwrap_or_default(),
            },
        });
    }
}

/// The memory that a page needs for the matching changes of a record.
struct MatchSize {
    /// The size of the events without their values.
    event_bytes: u64,
    /// The size of the values, or 0 if the query omits them.
    value_bytes: u64,
}

impl MatchSize {
    fn measure(
        query: &FeedQuery,
        changes: &[KeyChange],
        indexes: &[usize],
    ) -> Result<Self, EngineError> {
        let mut size = Self { event_bytes: 0, value_bytes: 0 };
        for &index in indexes {
            let change = change_at(changes, index)?;
            size.event_bytes += (change.key.as_bytes().len() + ITEM_OVERHEAD_BYTES) as u64;
            if query.projection == Projection::Full {
                // The lengths may come from a disk and have not been checked against the values.
                size.value_bytes = size.value_bytes.saturating_add(value_len(change));
            }
        }
        Ok(size)
    }
}

/// Decodes the entry headers of a record, finds the changes after `from` that match the query, and
/// reserves memory for them.
fn match_headers(
    record: &RawWalRecord,
    from: &FeedCursor,
    query: &FeedQuery,
    reservation: &mut Reservation,
    budget_bytes: u64,
) -> Result<MatchedHeaders, EngineError> {
    let changes = CommitRecord::decode_headers(&record.entry_headers)?.keys;
    let indexes = scan_for_prefix(&changes, &query.prefix, changes_already_read(from));

    // The values of a record are read together, even if only one of them is needed.
    let size = MatchSize::measure(query, &changes, &indexes)?;
    let needs_values = size.value_bytes > 0;
    let value_bytes = if needs_values { record.values_len } else { 0 };
    reserve_memory(reservation, budget_bytes, size.event_bytes + value_bytes)?;

    Ok(MatchedHeaders { changes, indexes, needs_values })
}

/// Returns the change at an index that a search of `changes` has produced.
fn change_at(changes: &[KeyChange], index: usize) -> Result<&KeyChange, EngineError> {
    changes
        .get(index)
        .ok_or_else(|| EngineError::Read(format!("a log record has no change at index {index}")))
}

/// Returns the index of the first change after the batch of `change`, which is at `index`. The rest
/// of the batch is skipped whether or not it matches the query.
fn next_batch_start(changes: &[KeyChange], index: usize, change: &KeyChange) -> usize {
    let following = index + 1;
    let later = changes.iter().skip(following);
    following + later.take_while(|other| is_same_batch(change, other)).count()
}

fn is_same_batch(change: &KeyChange, other: &KeyChange) -> bool {
    change.batch_revision().is_some_and(|revision| other.batch_revision() == Some(revision))
}

/// Returns whether a record directly follows a cursor. Record numbers can be reused, for example
/// after a restore, so the incarnation is compared too. The cursor's `run` field is the incarnation
/// of the last record that was read, even partially.
const fn is_next(from: &FeedCursor, id: RecordId, predecessor_incarnation: u64) -> bool {
    let is_inside_record = from.changes > 0;
    let incarnation = if is_inside_record { id.incarnation } else { predecessor_incarnation };
    id.number == from.record + 1 && from.run == incarnation
}

/// Returns how many changes of the record after the cursor have already been read.
fn changes_already_read(from: &FeedCursor) -> usize {
    usize::try_from(from.changes).unwrap_or(usize::MAX)
}

const fn value_len(change: &KeyChange) -> u64 {
    if let NewState::Put(header, _) = &change.after { header.value_len } else { 0 }
}

/// Reserves memory for changes. The reservation is capped at three quarters of the budget, so that
/// even a very large record can be read while some of the budget is in use.
fn reserve_memory(
    reservation: &mut Reservation,
    budget_bytes: u64,
    bytes: u64,
) -> Result<(), EngineError> {
    let max_bytes = budget_bytes / 4 * 3;
    let capped_bytes = bytes.min(max_bytes.saturating_sub(reservation.bytes()));
    if reservation.grow(capped_bytes) { Ok(()) } else { Err(EngineError::OutOfMemory) }
}
