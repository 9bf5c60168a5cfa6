//! The storage for consumer groups, which has two building blocks:
//!
//! - A *record* is a hidden entry with a 128-bit ID. It holds a group, a consumer or a directory.
//! - A *sorted table* is a B+tree of rows, such as a group's pending entries. Its root page is
//!   stored inside a record, so a short table needs no further entry.
//!
//! All records and pages of a stream's groups share one tree ID and one counter of page numbers.
//! Both are kept in the stream's *head*, which is the value under its key.
//!
//! Each row is one *cell* of a leaf page: the 16-byte big-endian key, followed by the value. A
//! row's *rank* is its position in key order, counted from 0. `seek` returns the rank of the first
//! row whose key is not less than the given key.
//!
//! To change a table, read its record, edit the table through `StreamGroups::table`, write the
//! record with the new root page, and finally save the stream.

use std::ops::Range;

use bytes::Bytes;
use kvstore_types::{
    DecodeError,
    encoding::{Reader as _, Writer as _},
};

use super::{
    collection::{Collection, new_tree},
    head::{GroupsHead, StreamCounters},
    page::TreePage,
    tree::{CountedTree, PageStore, ROOT_PAGE},
};
use crate::{TransactionView, ViewError, limits::PREFETCHED_PARTS_MAX};

const KEY_BYTES: usize = 16;
/// The maximum size of a `u64` that is encoded as a varint.
const VARINT_BYTES_MAX: usize = 10;
/// A page must fit a few cells, even if a test asks for tiny pages.
const PAGE_BYTES_MIN: usize = 160;

/// The consumer groups of a stream. After a change, the stream must be saved.
pub struct StreamGroups<'a> {
    pub(super) stream: &'a mut Collection,
    pub(super) view: &'a mut TransactionView,
}

/// Maps 128-bit keys to short values.
#[derive(Debug, Default)]
pub(super) struct SortedTable {
    pub(super) length: u64,
    root: Bytes,
    /// The decoded form of `root`, once it has been needed.
    checked_root: Option<TreePage>,
}

impl SortedTable {
    /// Appends the number of rows and the root page. The page has no length prefix, so the table
    /// must be the last field of its record.
    pub(super) fn encode(&self, mut record: Vec<u8>) -> Bytes {
        record.reserve_exact(self.root.len() + VARINT_BYTES_MAX);
        record.put_varint(self.length);
        record.extend_from_slice(&self.root);
        record.into()
    }

    /// Decodes the table in `rest`, which must be the unread end of `record`.
    pub(super) fn decode(record: &Bytes, mut rest: &[u8]) -> Result<Self, DecodeError> {
        Ok(Self { length: rest.take_varint()?, root: record.slice_ref(rest), checked_root: None })
    }
}

impl Collection {
    pub const fn groups<'a>(&'a mut self, view: &'a mut TransactionView) -> StreamGroups<'a> {
        StreamGroups { stream: self, view }
    }

    #[must_use]
    pub fn group_count(&self) -> u64 {
        self.head.groups.map_or(0, |groups| groups.count)
    }

    /// Returns the counters of a stream. They ignore what was removed before its first group was
    /// created, because earlier versions must be able to read a stream without groups.
    #[must_use]
    pub fn counters(&self) -> StreamCounters {
        let initial = StreamCounters { entries_added: self.len(), max_deleted_id: 0 };
        self.head.groups.map_or(initial, |groups| groups.counters)
    }

    pub const fn set_counters(&mut self, counters: StreamCounters) {
        if let Some(groups) = &mut self.head.groups {
            groups.counters = counters;
            self.is_changed = true;
        }
    }
}

impl<'a> StreamGroups<'a> {
    /// Returns the groups' part of the head for a change, and creates it if necessary.
    pub(super) fn head(&mut self) -> Result<&mut GroupsHead, ViewError> {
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

    pub(super) fn read_record<T>(
        &mut self,
        id: u128,
        decode: impl FnOnce(&Bytes) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, ViewError> {
        let Some(head) = self.stream.head.groups else { return Ok(None) };
        let record = self.view.read_part(&head.tree.index_key(id))?;
        record.as_ref().map(decode).transpose().map_err(|_| self.inconsistency())
    }

    pub(super) fn write_record(
        &mut self,
        id: u128,
        record: Option<Bytes>,
    ) -> Result<(), ViewError> {
        let key = self.head()?.tree.index_key(id);
        self.view.write_part(&key, record, None)
    }

    pub(super) fn table<'t>(&'t mut self, table: &'t mut SortedTable) -> OpenTable<'t, 'a> {
        OpenTable { groups: self, table }
    }

    pub(super) fn inconsistency(&self) -> ViewError {
        self.view.inconsistent_parts(&self.stream.key)
    }
}

pub(super) struct OpenTable<'t, 'a> {
    groups: &'t mut StreamGroups<'a>,
    table: &'t mut SortedTable,
}

impl OpenTable<'_, '_> {
    /// Returns up to `count` rows whose keys are at least `key`.
    pub(super) fn rows_from(
        &mut self,
        key: u128,
        count: u64,
    ) -> Result<Vec<(u128, Bytes)>, ViewError> {
        let (start, _) = self.tree().seek(self, &key.to_be_bytes())?;
        self.rows(start..start.saturating_add(count))
    }

    pub(super) fn rows(&mut self, ranks: Range<u64>) -> Result<Vec<(u128, Bytes)>, ViewError> {
        let mut ranks = ranks.start..ranks.end.min(self.table.length);
        let mut rows = Vec::new();

        let from_end = false;
        // Each call of `cells` reads a limited number of leaves, so a long range takes several.
        while !ranks.is_empty() {
            for cell in self.tree().cells(self, ranks.clone(), from_end, PREFETCHED_PARTS_MAX)? {
                let key = cell.first_chunk().ok_or_else(|| self.inconsistency())?;
                rows.push((u128::from_be_bytes(*key), cell.slice(KEY_BYTES..)));
                ranks.start += 1;
            }
        }
        Ok(rows)
    }

    /// Stores or removes a row, and returns its previous value.
    pub(super) fn set(
        &mut self,
        key: u128,
        value: Option<&[u8]>,
    ) -> Result<Option<Bytes>, ViewError> {
        let (rank, _) = self.tree().seek(self, &key.to_be_bytes())?;
        let previous = self.rows(rank..rank + 1)?.pop().filter(|(found, _)| *found == key);

        if previous.is_some() || value.is_some() {
            let replaced = if previous.is_some() { rank..rank + 1 } else { rank..rank };
            let cell = value.map(|value| [&key.to_be_bytes()[..], value].concat());
            self.splice(replaced, cell.as_deref())?;
        }
        Ok(previous.map(|(_, value)| value))
    }

    pub(super) fn clear(&mut self) -> Result<(), ViewError> {
        self.splice(0..self.table.length, None)
    }

    fn splice(&mut self, ranks: Range<u64>, cell: Option<&[u8]>) -> Result<(), ViewError> {
        // This marks the stream as changed, even if the splice only touches the root page in a
        // record.
        self.groups.head()?;

        let mut tree = self.tree();
        tree.splice(self, ranks, cell)?;
        self.table.length = tree.length;
        Ok(())
    }

    fn tree(&self) -> CountedTree {
        let page_bytes = self.groups.view.collections().page_bytes.max(PAGE_BYTES_MIN);
        CountedTree { key_bytes: KEY_BYTES, page_bytes, length: self.table.length }
    }
}

impl PageStore for OpenTable<'_, '_> {
    type Error = ViewError;

    fn read(&mut self, number: u64) -> Result<Option<TreePage>, ViewError> {
        if number != ROOT_PAGE {
            let head = self.groups.stream.head.groups.ok_or_else(|| self.inconsistency())?;
            let stream = &self.groups.stream.key;
            return self.groups.view.read_page(stream, head.tree, number, KEY_BYTES);
        }

        if self.table.checked_root.is_none() {
            self.table.checked_root = TreePage::decode(self.table.root.clone(), KEY_BYTES);
        }
        Ok(self.table.checked_root.clone())
    }

    fn write(&mut self, number: u64, page: Option<TreePage>) -> Result<(), ViewError> {
        if number == ROOT_PAGE {
            self.table.root = page.as_ref().map_or_else(Bytes::new, |page| page.bytes().clone());
            self.table.checked_root = page;
            return Ok(());
        }

        let tree = self.groups.head()?.tree;
        self.groups.view.write_page(tree, number, page)
    }

    fn allocate(&mut self) -> Result<u64, ViewError> {
        let last_part = self.groups.head()?.last_part;
        let part = last_part.checked_add(1).ok_or_else(|| self.inconsistency())?;
        self.groups.head()?.last_part = part;
        Ok(part)
    }

    fn prefetch(&mut self, pages: impl Iterator<Item = u64>) {
        if let Some(head) = self.groups.stream.head.groups {
            self.groups.view.prefetch_parts(head.tree, pages);
        }
    }

    fn inconsistency(&self) -> ViewError {
        self.groups.inconsistency()
    }
}
