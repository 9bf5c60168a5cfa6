//! The queue of dirty changes. It holds at most two write sets:
//!
//! 1. Each applied record is added to the set `next`.
//! 2. `next_to_write` turns `next` into the set *in flight*, which no longer changes, and starts an
//!    empty `next`. After a failed write, it returns the same set again.
//! 3. `mark_written` drops the set in flight once the storage engine has its changes.

use std::sync::Arc;

use kvstore_types::IdempotencyKey;

use crate::{
    log::commit_record::IdempotencyChange,
    tables::write_set::{DirtyKey, WriteSet},
};

/// The committer waits for write-back when the dirty data reaches this multiple of its limit.
const HARD_LIMIT_FACTOR: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FillLevel {
    /// The set `next` is below the size limit, so its write-back is not urgent.
    BelowLimit,
    /// The set `next` has reached the limit and should be written back at once.
    Full,
    /// The previous set is still being written, and both together have three times the limit.
    Behind,
}

#[derive(Default)]
pub(crate) struct DirtyQueue {
    /// The set that is being written, or whose write failed.
    in_flight: Option<Arc<WriteSet>>,
    pub(super) next: WriteSet,
}

impl DirtyQueue {
    pub(crate) fn fill_level(&self, bytes_max: usize) -> FillLevel {
        if self.next.bytes() < bytes_max {
            FillLevel::BelowLimit
        } else if self.in_flight.is_some() && self.bytes() >= HARD_LIMIT_FACTOR * bytes_max {
            FillLevel::Behind
        } else {
            FillLevel::Full
        }
    }

    /// Returns the set that is being written or whose write failed, if any.
    pub(crate) fn in_flight(&mut self) -> Option<Arc<WriteSet>> {
        self.in_flight.clone()
    }

    /// Returns the next set to write. It stays in the queue until `mark_written` is called.
    pub(crate) fn next_to_write(&mut self) -> Option<Arc<WriteSet>> {
        let has_records = self.next.tip.is_some();
        if self.in_flight.is_none() && has_records {
            self.in_flight = Some(Arc::new(std::mem::take(&mut self.next)));
        }
        self.in_flight.clone()
    }

    /// Removes the in-flight set after it has been written to the storage engine.
    pub(crate) fn mark_written(&mut self) {
        self.in_flight = None;
    }

    /// Returns the key changes of all sets, oldest first.
    pub(crate) fn changes(&self) -> impl Iterator<Item = &DirtyKey> {
        self.sets().flat_map(WriteSet::changes)
    }

    pub(crate) fn change_count(&self) -> usize {
        self.sets().map(|set| set.changes().len()).sum()
    }

    /// Returns the latest dirty metadata value with this name.
    pub(crate) fn meta(&self, name: &str) -> Option<&[u8]> {
        self.sets()
            .flat_map(|set| &set.meta)
            .rfind(|(key, _)| key == name)
            .map(|(_, value)| value.as_slice())
    }

    /// Returns the latest dirty change to the record of an idempotency key.
    pub(crate) fn idempotency_change(&self, key: &IdempotencyKey) -> Option<&IdempotencyChange> {
        self.sets().rev().find_map(|set| set.latest_idempotency_change(key))
    }

    pub(crate) fn bytes(&self) -> usize {
        self.sets().map(WriteSet::bytes).sum()
    }

    /// Returns the write sets, oldest first.
    fn sets(&self) -> impl DoubleEndedIterator<Item = &WriteSet> {
        self.in_flight.as_deref().into_iter().chain([&self.next])
    }
}
