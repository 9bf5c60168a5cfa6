//! A *sorted table* is a B+tree of rows that belongs to a stream's consumer groups, such as a
//! group's pending entries. Its root page is stored inside a record, so a short table needs no
//! further part. Each row is one cell of a leaf: the 16-byte big-endian key, followed by the value.
//!
//! To change a table, read its record, edit the table through `SortedTable::open`, write the record
//! with the new root page, and finally save the stream.

use std::ops::Range;

use bytes::Bytes;
use kvstore_types::{
    DecodeError,
    encoding::{Reader as _, Writer as _},
};

use super::storage::GroupStorage;
use crate::{
    ViewError,
    collections::tree::{CountedTree, Direction, PageStore, ROOT_PAGE},
    formats::page::TreePage,
    limits::PREFETCHED_PARTS_MAX,
};

const KEY_BYTES: usize = 16;

/// The maximum size of a `u64` that is encoded as a varint.
const VARINT_BYTES_MAX: usize = 10;

/// A page must fit a few cells, even if a test asks for tiny pages.
const PAGE_BYTES_MIN: usize = 160;

/// Maps 128-bit keys to short values.
#[derive(Debug, Default)]
pub(super) struct SortedTable {
    length: u64,
    root: Bytes,
    /// The decoded form of `root`, once it has been needed.
    checked_root: Option<TreePage>,
}

impl SortedTable {
    pub(super) const fn len(&self) -> u64 {
        self.length
    }

    pub(super) const fn open<'t, 'a>(
        &'t mut self,
        storage: &'t mut GroupStorage<'a>,
    ) -> OpenTable<'t, 'a> {
        OpenTable { storage, table: self }
    }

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

pub(super) struct OpenTable<'t, 'a> {
    storage: &'t mut GroupStorage<'a>,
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

        // Each call of `cells` reads a limited number of leaves, so a long range takes several.
        while !ranks.is_empty() {
            for cell in
                self.tree().cells(self, ranks.clone(), Direction::Forward, PREFETCHED_PARTS_MAX)?
            {
                let key = cell.first_chunk().ok_or_else(|| self.inconsistency())?;
                rows.push((u128::from_be_bytes(*key), cell.slice(KEY_BYTES..)));
                ranks.start += 1;
            }
        }
        Ok(rows)
    }

    /// Stores a row, and returns its previous value.
    pub(super) fn insert(&mut self, key: u128, value: &[u8]) -> Result<Option<Bytes>, ViewError> {
        let (rank, previous) = self.find(key)?;
        let replaced = if previous.is_some() { rank..rank + 1 } else { rank..rank };

        let cell = [&key.to_be_bytes()[..], value].concat();
        self.splice(replaced, Some(&cell))?;
        Ok(previous)
    }

    /// Removes a row, and returns its value.
    pub(super) fn remove(&mut self, key: u128) -> Result<Option<Bytes>, ViewError> {
        let (rank, previous) = self.find(key)?;
        if previous.is_some() {
            self.splice(rank..rank + 1, None)?;
        }
        Ok(previous)
    }

    /// Returns the rank that a row has or would have, and its value if it exists.
    fn find(&mut self, key: u128) -> Result<(u64, Option<Bytes>), ViewError> {
        let (rank, _) = self.tree().seek(self, &key.to_be_bytes())?;
        match self.rows(rank..rank + 1)?.pop() {
            Some((found, value)) if found == key => Ok((rank, Some(value))),
            _ => Ok((rank, None)),
        }
    }

    pub(super) fn clear(&mut self) -> Result<(), ViewError> {
        self.splice(0..self.table.length, None)
    }

    fn splice(&mut self, ranks: Range<u64>, cell: Option<&[u8]>) -> Result<(), ViewError> {
        // The stream changes even if the splice only touches the root page in a record.
        self.storage.mark_changed()?;

        let mut tree = self.tree();
        tree.splice(self, ranks, cell)?;
        self.table.length = tree.length;
        Ok(())
    }

    fn tree(&self) -> CountedTree {
        let page_bytes = self.storage.page_bytes().max(PAGE_BYTES_MIN);
        CountedTree { key_bytes: KEY_BYTES, page_bytes, length: self.table.length }
    }
}

impl PageStore for OpenTable<'_, '_> {
    type Error = ViewError;

    fn read(&mut self, number: u64) -> Result<Option<TreePage>, ViewError> {
        if number != ROOT_PAGE {
            return self.storage.read_page(number, KEY_BYTES);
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

        self.storage.write_page(number, page)
    }

    fn allocate(&mut self) -> Result<u64, ViewError> {
        self.storage.allocate_page()
    }

    fn prefetch(&mut self, pages: impl Iterator<Item = u64>) {
        self.storage.prefetch_pages(pages);
    }

    fn inconsistency(&self) -> ViewError {
        self.storage.inconsistency()
    }
}
