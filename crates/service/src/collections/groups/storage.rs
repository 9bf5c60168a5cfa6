//! The storage for a stream's consumer groups. A *record* is a hidden entry with a 128-bit ID,
//! which holds a group, a consumer or a directory. A record can contain a table
//! (`sorted_table.rs`).
//!
//! All records and pages of a stream's groups share one tree ID and one counter of page numbers.
//! Both are kept in the stream's *head*, which is the value under its key.

use bytes::Bytes;
use kvstore_types::DecodeError;

use crate::{
    TransactionView, ViewError,
    collections::{
        collection::{Collection, new_tree},
        head::{GroupsHead, StreamCounters},
    },
};

/// The consumer groups of a stream. After a change, the stream must be saved.
pub struct StreamGroups<'a> {
    pub(in crate::collections) stream: &'a mut Collection,
    pub(in crate::collections) view: &'a mut TransactionView,
}

impl Collection {
    pub const fn groups<'a>(&'a mut self, view: &'a mut TransactionView) -> StreamGroups<'a> {
        StreamGroups { stream: self, view }
    }

    #[must_use]
    pub fn group_count(&self) -> u64 {
        self.head.groups.map_or(0, |groups| groups.count)
    }

    /// Returns the counters of a stream. They are stored only once the stream has had a group, so
    /// that earlier versions can read any other stream. They therefore ignore the entries that
    /// were removed before then.
    #[must_use]
    pub fn counters(&self) -> StreamCounters {
        let initial = StreamCounters { entries_added: self.len(), max_deleted_id: 0 };
        self.head.groups.map_or(initial, |groups| groups.counters)
    }

    /// Does nothing unless the stream has had a group.
    pub const fn set_counters(&mut self, counters: StreamCounters) {
        if let Some(groups) = &mut self.head.groups {
            groups.counters = counters;
            self.is_changed = true;
        }
    }
}

impl StreamGroups<'_> {
    /// Returns the groups' part of the head for a change, and creates it if necessary.
    pub(in crate::collections) fn head(&mut self) -> Result<&mut GroupsHead, ViewError> {
        let head = match self.stream.head.groups {
            Some(head) => head,
            None => GroupsHead {
                tree: new_tree(self.view, &self.stream.key)?,
                count: 0,
                last_part: 0,
                counters: self.stream.counters(),
            },
        };

        self.stream.is_changed = true;
        Ok(self.stream.head.groups.insert(head))
    }

    pub(in crate::collections) fn read_record<T>(
        &mut self,
        id: u128,
        decode: impl FnOnce(&Bytes) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, ViewError> {
        let Some(head) = self.stream.head.groups else { return Ok(None) };
        let record = self.view.read_part(&head.tree.index_key(id))?;
        record.as_ref().map(decode).transpose().map_err(|_| self.inconsistency())
    }

    pub(in crate::collections) fn write_record(
        &mut self,
        id: u128,
        record: Bytes,
    ) -> Result<(), ViewError> {
        let key = self.head()?.tree.index_key(id);
        self.view.put_part(&key, record)
    }

    pub(in crate::collections) fn delete_record(&mut self, id: u128) -> Result<(), ViewError> {
        let key = self.head()?.tree.index_key(id);
        self.view.delete_part(&key)
    }

    pub(in crate::collections) fn inconsistency(&self) -> ViewError {
        self.view.inconsistent_parts(&self.stream.key)
    }
}
