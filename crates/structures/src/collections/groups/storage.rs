//! Stores the records and pages of a stream's consumer groups. They all share one tree ID and one
//! counter of page numbers, which are kept in the stream's head.

use bytes::Bytes;
use kvstore_storage::Reservation;
use kvstore_types::DecodeError;

use crate::{
    ServiceError, TransactionView, ViewError,
    collections::{owner_records::new_tree, ranked_elements::RankedElements},
    formats::{
        head::{GroupsHead, StreamCounters},
        page::TreePage,
    },
};

/// The consumer groups' share of the head of an open collection.
#[derive(Debug)]
pub(crate) struct GroupsState {
    /// `None` unless the collection is a stream that has had a group.
    head: Option<GroupsHead>,
    is_changed: bool,
}

impl GroupsState {
    pub(crate) const fn new(head: Option<GroupsHead>) -> Self {
        Self { head, is_changed: false }
    }

    pub(crate) const fn head(&self) -> Option<GroupsHead> {
        self.head
    }

    pub(crate) const fn is_changed(&self) -> bool {
        self.is_changed
    }

    pub(crate) fn count(&self) -> u64 {
        self.head.map_or(0, |head| head.count)
    }

    pub(crate) fn counters(&self, stream_length: u64) -> StreamCounters {
        let initial = StreamCounters { entries_added: stream_length, max_deleted_id: 0 };
        self.head.map_or(initial, |head| head.counters)
    }

    /// Does nothing unless the stream has had a group.
    pub(crate) const fn set_counters(&mut self, counters: StreamCounters) {
        if let Some(head) = &mut self.head {
            head.counters = counters;
            self.is_changed = true;
        }
    }

    /// Counts an entry that is being added to the stream, which already makes the stream changed.
    pub(crate) const fn count_added_entry(&mut self) {
        if let Some(head) = &mut self.head {
            head.counters.entries_added = head.counters.entries_added.saturating_add(1);
        }
    }
}

/// The parts of one stream's consumer groups within a transaction.
pub(super) struct GroupStorage<'a> {
    view: &'a mut TransactionView,
    stream: &'a RankedElements,
    state: &'a mut GroupsState,
}

impl<'a> GroupStorage<'a> {
    pub(super) const fn new(
        view: &'a mut TransactionView,
        stream: &'a RankedElements,
        state: &'a mut GroupsState,
    ) -> Self {
        Self { view, stream, state }
    }

    pub(super) fn group_count(&self) -> u64 {
        self.state.count()
    }

    pub(super) fn set_group_count(&mut self, count: u64) -> Result<(), ViewError> {
        self.changed_head()?.count = count;
        Ok(())
    }

    pub(super) fn stream_length(&self) -> u64 {
        self.stream.len()
    }

    pub(super) fn counters(&self) -> StreamCounters {
        self.state.counters(self.stream.len())
    }

    /// Stores the counters, even if the stream has never had a group.
    pub(super) fn store_counters(&mut self, counters: StreamCounters) -> Result<(), ViewError> {
        self.changed_head()?.counters = counters;
        Ok(())
    }

    /// Makes sure that the stream's head is rewritten when the stream is saved.
    pub(super) fn mark_changed(&mut self) -> Result<(), ViewError> {
        self.changed_head().map(drop)
    }

    pub(super) fn read_record<T>(
        &mut self,
        id: u128,
        decode: impl FnOnce(&Bytes) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, ViewError> {
        let Some(head) = self.state.head else { return Ok(None) };
        let record = self.view.read_part(&head.tree.index_key(id))?;
        record.as_ref().map(decode).transpose().map_err(|_| self.inconsistency())
    }

    pub(super) fn write_record(&mut self, id: u128, record: Bytes) -> Result<(), ViewError> {
        let key = self.changed_head()?.tree.index_key(id);
        self.view.put_part(&key, record)
    }

    pub(super) fn delete_record(&mut self, id: u128) -> Result<(), ViewError> {
        let key = self.changed_head()?.tree.index_key(id);
        self.view.delete_part(&key)
    }

    pub(super) fn page_bytes(&self) -> usize {
        self.view.collections().page_bytes
    }

    pub(super) fn read_page(
        &mut self,
        number: u64,
        key_bytes: usize,
    ) -> Result<Option<TreePage>, ViewError> {
        let head = self.state.head.ok_or_else(|| self.inconsistency())?;
        self.view.read_page(self.stream.key(), head.tree, number, key_bytes)
    }

    pub(super) fn write_page(
        &mut self,
        number: u64,
        page: Option<TreePage>,
    ) -> Result<(), ViewError> {
        let tree = self.changed_head()?.tree;
        self.view.write_page(tree, number, page)
    }

    /// Returns a page number that has never been used.
    pub(super) fn allocate_page(&mut self) -> Result<u64, ViewError> {
        let last_part = self.changed_head()?.last_part;
        let part = last_part.checked_add(1).ok_or_else(|| self.inconsistency())?;
        self.changed_head()?.last_part = part;
        Ok(part)
    }

    pub(super) fn prefetch_pages(&mut self, pages: impl Iterator<Item = u64>) {
        if let Some(head) = self.state.head {
            self.view.prefetch_parts(head.tree, pages);
        }
    }

    pub(super) fn reserve(&mut self, bytes: usize) -> Result<Reservation, ServiceError> {
        self.view.reserve(bytes)
    }

    pub(super) fn inconsistency(&self) -> ViewError {
        self.stream.inconsistency(self.view)
    }

    /// Returns the groups' share of the head for a change, and creates it if necessary.
    fn changed_head(&mut self) -> Result<&mut GroupsHead, ViewError> {
        let head = match self.state.head {
            Some(head) => head,
            None => GroupsHead {
                tree: new_tree(self.view, self.stream.key())?,
                count: 0,
                last_part: 0,
                counters: self.counters(),
            },
        };

        self.state.is_changed = true;
        Ok(self.state.head.insert(head))
    }
}
