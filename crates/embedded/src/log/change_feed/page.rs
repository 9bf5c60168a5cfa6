//! Builds a page of change events for a watcher, from the changes that `record_matcher.rs` selects.
//!
//! A log *record* holds the changes of one commit group, which can contain several atomic write
//! *batches*. A page may end inside a record, but never inside a batch.
//!
//! A cursor names the last record that was read completely, and counts the changes that were read
//! from the next one. For example, `record: 7, changes: 3` resumes at index 3 of record 8. The
//! count includes the changes that did not match the query.

use std::sync::Arc;

use kvstore_storage::{Budget, EngineError, ReservedRead};
use kvstore_types::{ChangeEvent, Entry, FeedCursor, FeedPage, FeedQuery, Projection};

use super::{
    applied::AppliedRecord,
    history::ReadableLog,
    page_memory::change_at,
    record_matcher::{MatchedRecord, RecordMatcher},
};
use crate::{
    log::commit_record::{KeyChange, NewState},
    read_tier::ReadTier,
};

pub(super) struct FeedPageBuilder<'a> {
    query: &'a FeedQuery,
    events: Vec<ChangeEvent>,
    matcher: RecordMatcher<'a>,
}

/// How much of a record has been added to the page.
enum RecordProgress {
    Complete,
    /// The page is full, and the next page must resume at the change with this index.
    Partial {
        resume_index: usize,
    },
}

impl<'a> FeedPageBuilder<'a> {
    pub(super) fn new(
        history: &'a dyn ReadableLog,
        budget: &Budget,
        query: &'a FeedQuery,
        tier: ReadTier,
    ) -> Self {
        Self {
            query,
            events: Vec::new(),
            matcher: RecordMatcher::new(history, budget, query, tier),
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.events.len() >= self.query.limit || self.matcher.memory.is_full()
    }

    pub(super) const fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// Returns the page, after which a watcher continues at the cursor `next`.
    pub(super) fn finish(self, next: FeedCursor) -> ReservedRead<FeedPage> {
        ReservedRead {
            value: FeedPage { events: self.events, next },
            reservation: self.matcher.memory.reservation,
        }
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
            Some(record) => self.matcher.match_cached(from, record)?,
            None => self.matcher.read_from_log(from)?,
        };

        match self.add_changes(&record.keys, &indexes)? {
            RecordProgress::Complete => Ok(record.end(from.store)),
            // The cursor's `run` must identify the history of the partially read record.
            RecordProgress::Partial { resume_index } => {
                Ok(FeedCursor { run: record.id.incarnation, changes: resume_index as u64, ..*from })
            }
        }
    }

    /// Adds the changes at `indexes` until the page is full and a batch has ended.
    fn add_changes(
        &mut self,
        changes: &[KeyChange],
        indexes: &[usize],
    ) -> Result<RecordProgress, EngineError> {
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

            let resume_index = next_batch_start(changes, index, change);
            if resume_index < changes.len() {
                return Ok(RecordProgress::Partial { resume_index });
            }
            break;
        }
        Ok(RecordProgress::Complete)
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
