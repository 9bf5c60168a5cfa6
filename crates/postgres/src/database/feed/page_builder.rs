//! Builds a page of changes from commits, and reserves memory for it.
//!
//! A commit can contain several write batches, and a page may end between two of them. A reader
//! builds a page in three steps:
//!
//! 1. It calls `add` with consecutive commits. This selects changes, reserves memory for them and
//!    their values, and advances the cursor `next`, even past commits without a matching change.
//! 2. It reads the values that `missing_values` lists from the database.
//! 3. It calls `finish`.
//!
//! The field `changes` of a cursor is a revision in this backend, and not a count (`segment.rs`).
//! For example, if a partly read commit has the batches 7, 8 and 9, `changes: 8` resumes at batch
//! 9.

use kvstore_storage::{Budget, RejectionReason, Reservation, ReservedRead, StoreError};
use kvstore_types::{
    ChangeEvent, Entry, FeedCursor, FeedPage, FeedQuery, Projection,
    limits::{ITEM_OVERHEAD_BYTES, PAGE_BYTES_MAX},
};

use super::{
    logged_values::MissingValue,
    segment::{Commit, CommitId, LoggedChange},
};

#[derive(PartialEq, Eq)]
pub(super) enum PageSpace {
    HasRoom,
    /// The page ends before the last of the commits that were offered to it.
    Full,
}

pub(super) struct FeedPageBuilder<'a> {
    query: &'a FeedQuery,
    budget_bytes: u64,
    changes: Vec<(CommitId, LoggedChange)>,
    reservation: Reservation,
    /// The cursor after the changes that have been examined.
    pub(super) next: FeedCursor,
}

impl<'a> FeedPageBuilder<'a> {
    pub(super) fn new(query: &'a FeedQuery, budget: &Budget) -> Self {
        Self {
            query,
            budget_bytes: budget.limit(),
            changes: Vec::new(),
            reservation: budget.empty_reservation(),
            next: query.after,
        }
    }

    /// Adds the matching changes of commits that directly follow `next`.
    pub(super) fn add(&mut self, commits: &[Commit]) -> Result<PageSpace, StoreError> {
        for commit in commits {
            // The changes of a batch share a revision.
            let batches =
                commit.changes.chunk_by(|left, right| left.revision() == right.revision());
            for batch in batches {
                if self.add_batch(commit.id, batch)? == PageSpace::Full {
                    return Ok(PageSpace::Full);
                }
            }

            self.next = commit.id.cursor_after();
        }
        Ok(PageSpace::HasRoom)
    }

    /// Adds all matching changes of one batch, or none of them.
    fn add_batch(
        &mut self,
        commit: CommitId,
        batch: &[LoggedChange],
    ) -> Result<PageSpace, StoreError> {
        // An earlier page may have returned this batch already.
        let last_read_revision = self.next.changes;
        let prefix = &*self.query.prefix;
        let matching = batch.iter().filter(|change| {
            change.revision().0 > last_read_revision
                && change.event.key().as_str().starts_with(prefix)
        });
        let Some(first) = matching.clone().next() else { return Ok(PageSpace::HasRoom) };

        if self.is_full() {
            return Ok(PageSpace::Full);
        }

        let is_reserved = self.reserve(matching.clone());
        if !is_reserved {
            if self.changes.is_empty() {
                return Err(RejectionReason::MemoryFull.into());
            }
            return Ok(PageSpace::Full);
        }

        self.next = commit.within(&self.next, first.revision());
        self.changes.extend(matching.map(|change| (commit, change.clone())));
        Ok(PageSpace::HasRoom)
    }

    /// Returns the puts whose values must be read before the page is finished.
    pub(super) fn missing_values(&mut self) -> Vec<MissingValue<'_>> {
        let mut missing = Vec::new();
        for (commit, change) in &mut self.changes {
            if needs_value(self.query, change)
                && let ChangeEvent::Put(entry) = &mut change.event
                && entry.value.is_none()
            {
                missing.push(MissingValue { commit: *commit, entry });
            }
        }
        missing
    }

    pub(super) fn finish(self) -> ReservedRead<FeedPage> {
        let projection = self.query.projection;
        let events = self.changes.into_iter().map(|(_, change)| match change.event {
            ChangeEvent::Put(entry) if projection == Projection::Header => {
                ChangeEvent::Put(Entry { value: None, ..entry })
            }
            event => event,
        });

        let value = FeedPage { events: events.collect(), next: self.next };
        ReservedRead { value, reservation: self.reservation }
    }

    /// Returns whether the page has reached a limit. An empty page is never full, so that the
    /// reader always makes progress.
    fn is_full(&self) -> bool {
        let bytes_max = (PAGE_BYTES_MAX as u64).min(self.budget_bytes / 8);
        let is_at_limit =
            self.changes.len() >= self.query.limit || self.reservation.bytes() >= bytes_max;
        !self.changes.is_empty() && is_at_limit
    }

    /// Reserves memory for changes. The reservation is capped at three quarters of the budget, so
    /// that even a very large batch can be read while some of the budget is in use.
    fn reserve<'c>(&mut self, changes: impl Iterator<Item = &'c LoggedChange>) -> bool {
        let needed: u64 = changes.map(|change| bytes_to_reserve(self.query, change)).sum();
        let available = (self.budget_bytes / 4 * 3).saturating_sub(self.reservation.bytes());
        self.reservation.grow(needed.min(available))
    }
}

fn bytes_to_reserve(query: &FeedQuery, change: &LoggedChange) -> u64 {
    let value_bytes = match &change.event {
        ChangeEvent::Put(entry) if needs_value(query, change) => entry.header.value_len,
        _ => 0,
    };
    value_bytes + (change.event.key().as_bytes().len() + ITEM_OVERHEAD_BYTES) as u64
}

/// Returns whether the value of a change must be read. A node of an earlier version can overwrite
/// a JSON value without updating its media type (`json_tag.rs`). Even a query for headers needs a
/// value for which that may have happened, because only parsing the value verifies the type.
fn needs_value(query: &FeedQuery, change: &LoggedChange) -> bool {
    query.projection == Projection::Full || change.is_type_unverified
}
