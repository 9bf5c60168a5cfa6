//! Builds a page of changes from memory or from the log files, and reserves memory for it.

use std::sync::Arc;

use kvstore_storage::{Budget, EngineError, Reservation};
use kvstore_types::{
    ChangeEvent, Entry, FeedCursor, FeedQuery, Header, Projection, Revision,
    limits::{ITEM_OVERHEAD_BYTES, PAGE_BYTES_MAX},
};

use super::{
    applied::AppliedRecord,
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
    budget_bytes: u64,
    query: &'a FeedQuery,
    tier: ReadTier,
    pub(super) events: Vec<ChangeEvent>,
    pub(super) reservation: Reservation,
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
        self.events.len() >= self.query.limit
            || self.reservation.bytes() >= (PAGE_BYTES_MAX as u64).min(self.budget_bytes / 8)
    }

    /// Adds the matching changes of the record after `from`, reading the record from the log files
    /// unless it is in memory. Returns the cursor after the record, or a cursor within it if the
    /// page filled up.
    pub(super) fn add_record(
        &mut self,
        from: &FeedCursor,
        in_memory: Option<Arc<AppliedRecord>>,
    ) -> Result<FeedCursor, EngineError> {
        let (record, indexes) = match in_memory {
            Some(record) if !is_next(from, record.id, record.predecessor_incarnation) => {
                return Err(EngineError::Purged);
            }
            Some(record) => {
                let indexes =
                    record.matching_indexes(&self.query.prefix, changes_already_read(from));
                if !record.has_values
                    && indexes.iter().any(|index| {
                        record.keys.get(*index).is_some_and(|change| self.needs_value(change))
                    })
                {
                    self.read(from)?
                } else {
                    let changes = indexes.iter().filter_map(|index| record.keys.get(*index));
                    let values = changes
                        .clone()
                        .filter(|change| self.needs_value(change))
                        .map(value_len)
                        .sum();
                    reserve_memory(&mut self.reservation, self.budget_bytes, changes, values)?;
                    (record, indexes)
                }
            }
            None => self.read(from)?,
        };
        Ok(match self.add_changes(&record.keys, &indexes) {
            Some(stopped_at) => {
                FeedCursor { run: record.id.incarnation, changes: stopped_at as u64, ..*from }
            }
            None => record.end(from.store),
        })
    }

    /// Reads the record after `from` from the log files. Returns it with the indexes of its
    /// matching changes.
    fn read(&mut self, from: &FeedCursor) -> Result<(Arc<AppliedRecord>, Vec<usize>), EngineError> {
        if self.tier != ReadTier::Disk {
            return Err(EngineError::WouldBlock);
        }
        let (mut changes, mut indexes, mut scan_result) = (Vec::new(), Vec::new(), Ok(()));
        let (query, reservation, limit) = (self.query, &mut self.reservation, self.budget_bytes);
        // Read the values only after memory has been reserved for them.
        let mut wants_values = |record: &RawWalRecord| {
            if !is_next(from, record.id, record.predecessor_incarnation) {
                return false;
            }
            let mut find_matches = || -> Result<bool, EngineError> {
                changes = CommitRecord::decode_headers(&record.entry_headers)?.keys;
                let is_match = |change: &KeyChange| change.key.as_str().starts_with(&*query.prefix);
                let found = changes
                    .iter()
                    .enumerate()
                    .skip(changes_already_read(from))
                    .filter(|(_, change)| is_match(change));
                indexes.extend(found.map(|(index, _)| index));
                let found = indexes.iter().filter_map(|index| changes.get(*index));
                let wants_values = found.clone().any(|change| needs_value(query, change));
                reserve_memory(
                    reservation,
                    limit,
                    found,
                    if wants_values { record.values_len } else { 0 },
                )?;
                Ok(wants_values)
            };
            find_matches().unwrap_or_else(|error| {
                scan_result = Err(error);
                false
            })
        };
        let read = self
            .records
            .get_or_insert_with(|| self.history.records())
            .record_after(from, &mut wants_values)?;
        scan_result?;
        let (record, next) = read
            .filter(|(record, _)| is_next(from, record.id, record.predecessor_incarnation))
            .ok_or(EngineError::Purged)?;
        if !record.values.is_empty() {
            add_values(&mut changes, record.values)?;
        }
        Ok((
            Arc::new(AppliedRecord::new(record.id, record.predecessor_incarnation, changes, next)),
            indexes,
        ))
    }

    fn needs_value(&self, change: &KeyChange) -> bool {
        needs_value(self.query, change)
    }

    /// Adds the changes at `indexes` to the page. If the page fills up, returns the index at which
    /// the next batch starts.
    fn add_changes(&mut self, changes: &[KeyChange], indexes: &[usize]) -> Option<usize> {
        let mut indexes = indexes.iter().copied().peekable();
        while let Some(index) = indexes.next() {
            let change = changes.get(index)?;
            self.add(change);
            let batch = batch_revision(change);
            let is_in_batch =
                |other: &KeyChange| batch.is_some() && self::batch_revision(other) == batch;
            let batch_continues =
                indexes.peek().and_then(|next| changes.get(*next)).is_some_and(is_in_batch);
            if self.events.len() >= self.query.limit && !batch_continues {
                let rest =
                    changes.iter().skip(index + 1).take_while(|change| is_in_batch(change)).count();
                return Some(index + 1 + rest).filter(|next| *next < changes.len());
            }
        }
        None
    }

    fn add(&mut self, KeyChange { key, before, after }: &KeyChange) {
        if let (Some(before), NewState::Put(Header { version: 1, .. }, _)) = (before, after) {
            // The key was recreated before its expired entry had been deleted.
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
            NewState::Expired => ChangeEvent::Expired {
                key: key.clone(),
                revision: before.map(|before| before.revision).unwrap_or_default(),
            },
        });
    }
}

/// Returns the revision of the batch that made a change, or `None` for an expiry, which belongs to
/// no batch.
const fn batch_revision(change: &KeyChange) -> Option<Revision> {
    match &change.after {
        NewState::Put(header, _) => Some(header.revision),
        NewState::Deleted(revision) => Some(*revision),
        NewState::Expired => None,
    }
}

/// Returns whether a record directly follows a cursor. The cursor's `run` field is the incarnation
/// of the last record that was read, even partially. If the cursor points inside record `id`, `run`
/// must therefore match that record. Otherwise, `run` must match the preceding record.
const fn is_next(from: &FeedCursor, id: RecordId, predecessor_incarnation: u64) -> bool {
    id.number == from.record + 1
        && from.run == if from.changes > 0 { id.incarnation } else { predecessor_incarnation }
}

/// Returns how many changes of the record after the cursor have already been read.
fn changes_already_read(from: &FeedCursor) -> usize {
    usize::try_from(from.changes).unwrap_or(usize::MAX)
}

fn needs_value(query: &FeedQuery, change: &KeyChange) -> bool {
    query.projection == Projection::Full && value_len(change) > 0
}

const fn value_len(change: &KeyChange) -> u64 {
    if let NewState::Put(header, _) = &change.after { header.value_len } else { 0 }
}

/// Reserves memory for changes. The reservation is capped at three quarters of the budget, so that
/// even a very large record can be read while some of the budget is in use.
fn reserve_memory<'c>(
    reservation: &mut Reservation,
    budget_bytes: u64,
    changes: impl Iterator<Item = &'c KeyChange>,
    value_bytes: u64,
) -> Result<(), EngineError> {
    let bytes = value_bytes
        + changes
            .map(|change| (change.key.as_bytes().len() + ITEM_OVERHEAD_BYTES) as u64)
            .sum::<u64>();
    let max_bytes = budget_bytes / 4 * 3;
    reservation
        .grow(bytes.min(max_bytes.saturating_sub(reservation.bytes())))
        .then_some(())
        .ok_or(EngineError::OutOfMemory)
}
