//! The stored form of a tree page. This file reads pages, and `page/edit.rs` changes them.
//!
//! A page consists of one byte with its level, followed by *cells* that each have a two-byte
//! length. Every cell starts with a big-endian sort key, whose width is fixed for the tree. A leaf
//! (level 0) has one cell for each element, and the rest of that cell is opaque. An inner page has
//! one cell for each child, with the child's lowest sort key, its page number and its number of
//! elements.
//!
//! ```text
//! page        level (1), then for each cell: length (2), cell
//! leaf cell   sort key, opaque bytes
//! inner cell  sort key, page number (6), element count (6)
//! ```
//!
//! Lengths, page numbers and counts are little-endian. The ranks in this module count from the
//! first element in or below the page.

mod decode;
mod edit;

use std::{ops::Range, sync::Arc};

use arrayvec::ArrayVec;
use bytes::Bytes;

/// The width of the level at the start of a page.
const LEVEL_BYTES: u32 = 1;
/// The width of the length in front of each cell.
const LENGTH_BYTES: usize = 2;
/// The width of a page number and of an element count.
const NUMBER_BYTES: usize = 6;
/// The high bits of a `u64` that do not fit into [`NUMBER_BYTES`].
const UNUSED_BITS: u32 = u64::BITS - 8 * NUMBER_BYTES as u32;
/// The width of a [`ChildRef`].
const CHILD_BYTES: usize = 2 * NUMBER_BYTES;

/// A sort key of up to 16 bytes, followed by a [`ChildRef`].
pub(crate) type InnerCell = ArrayVec<u8, { size_of::<u128>() + CHILD_BYTES }>;

/// A well-formed page. Cloning it is cheap.
#[derive(Debug, Clone)]
pub struct TreePage(Arc<IndexedPage>);

#[derive(Debug)]
struct IndexedPage {
    bytes: Bytes,
    /// The offset of each cell's length, followed by the size of the page.
    offsets: Vec<u32>,
    count: u64,
    level: u8,
}

/// The reference to a page in its parent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ChildRef {
    pub(crate) page: u64,
    pub(crate) count: u64,
}

/// The position of a child in an inner page.
pub(crate) struct ChildPosition {
    pub(crate) index: usize,
    /// The number of elements below the children that precede it.
    pub(crate) first_rank: u64,
}

impl ChildRef {
    /// Decodes the end of an inner cell. Returns `None` if the cell is too short.
    pub(crate) fn from_cell(cell: &[u8]) -> Option<Self> {
        // Each little-endian number of six bytes is loaded as eight bytes, and the shifts then
        // remove the two bytes that belong to the other number:
        //
        //     numbers  p p p p p p c c c c c c
        //     page     p p p p p p c c            the two high bytes are cleared
        //     count            p p c c c c c c    the two low bytes are shifted out
        let numbers: &[u8; CHILD_BYTES] = cell.last_chunk()?;
        let [page @ .., _, _, _, _] = numbers;
        let [_, _, _, _, count @ ..] = numbers;

        let page = u64::from_le_bytes(*page) << UNUSED_BITS >> UNUSED_BITS;
        let count = u64::from_le_bytes(*count) >> UNUSED_BITS;
        Some(Self { page, count })
    }
}

impl TreePage {
    pub(crate) fn empty(level: u8) -> Self {
        let bytes = vec![level].into();
        Self(Arc::new(IndexedPage { bytes, offsets: vec![LEVEL_BYTES], count: 0, level }))
    }

    pub(crate) fn bytes(&self) -> &Bytes {
        &self.0.bytes
    }

    /// Returns a copy that keeps no larger buffer or memory reservation alive.
    pub(crate) fn detached(&self) -> Self {
        let page = &*self.0;
        let bytes = Bytes::copy_from_slice(&page.bytes);
        Self(Arc::new(IndexedPage { bytes, offsets: page.offsets.clone(), ..*page }))
    }

    /// Returns the memory for the cells and their offsets.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.size() + self.0.offsets.capacity() * size_of::<u32>()
    }

    pub(crate) fn level(&self) -> u8 {
        self.0.level
    }

    pub(crate) fn size(&self) -> usize {
        self.bytes().len()
    }

    /// Returns the number of cells.
    pub(crate) fn len(&self) -> usize {
        self.0.offsets.len() - 1
    }

    /// Returns the number of elements in or below the page.
    pub(crate) fn count(&self) -> u64 {
        self.0.count
    }

    pub(crate) fn cell(&self, index: usize) -> Option<&[u8]> {
        self.encoded(index..index + 1)?.get(LENGTH_BYTES..)
    }

    /// Returns all cells, or `None` if an offset is outside the page.
    pub(crate) fn cells(&self) -> Option<Vec<&[u8]>> {
        let mut cells = Vec::with_capacity(self.len());
        for index in 0..self.len() {
            cells.push(self.cell(index)?);
        }
        Some(cells)
    }

    /// Appends cells by their positions. They share one copy of those cells, so they neither keep
    /// the page in memory nor contend with other readers for its reference count.
    pub(crate) fn append_cells(&self, range: Range<usize>, cells: &mut Vec<Bytes>) -> Option<()> {
        let copy = Bytes::copy_from_slice(self.encoded(range)?);

        let mut rest = &copy[..];
        while !rest.is_empty() {
            cells.push(copy.slice_ref(take_cell(&mut rest)?));
        }
        Some(())
    }

    /// Returns the child at a position of an inner page.
    pub(crate) fn child(&self, index: usize) -> Option<ChildRef> {
        ChildRef::from_cell(self.cell(index)?)
    }

    /// Returns the children of an inner page from a position on. Their cells all have one size.
    /// Returns `None` if the page has no children or the position is beyond its end.
    #[inline]
    pub(crate) fn children(&self, from: usize) -> Option<impl Iterator<Item = ChildRef>> {
        let cell_bytes = self.encoded(0..1)?.len();
        if self.level() == 0 || cell_bytes < CHILD_BYTES {
            return None;
        }

        // After that check, `from_cell` accepts every chunk.
        let cells = self.encoded(from..self.len())?;
        Some(cells.chunks_exact(cell_bytes).map_while(ChildRef::from_cell))
    }

    /// Finds the child that holds `rank`, or else the last child.
    pub(crate) fn find_rank(&self, rank: u64) -> Option<ChildPosition> {
        let last = self.len().checked_sub(1)?;
        let last_start = self.count().checked_sub(self.child(last)?.count)?;
        if rank >= last_start {
            return Some(ChildPosition { index: last, first_rank: last_start });
        }

        let mut rank_in_child = rank;
        let index = self.children(0)?.position(|child| {
            if rank_in_child < child.count {
                return true;
            }
            rank_in_child -= child.count;
            false
        })?;
        Some(ChildPosition { index, first_rank: rank - rank_in_child })
    }

    /// Returns the number of cells whose sort key is less than `key`.
    pub(crate) fn find_key(&self, key: &[u8]) -> usize {
        let bytes = &self.bytes()[..];
        self.0.offsets.partition_point(|offset| {
            // No cell starts at the last offset, which therefore sorts after every key.
            let from_cell = bytes.get(*offset as usize + LENGTH_BYTES..);
            from_cell.is_some_and(|from_cell| starts_below(from_cell, key))
        })
    }

    /// Returns a range of cells with their lengths.
    fn encoded(&self, range: Range<usize>) -> Option<&[u8]> {
        let start = *self.0.offsets.get(range.start)?;
        let end = *self.0.offsets.get(range.end)?;
        self.bytes().get(start as usize..end as usize)
    }
}

/// Returns the number of elements that an inner cell refers to. Returns `None` if the cell is too
/// short or the number is 0, because a tree has no empty pages.
#[inline]
fn elements_below(cell: &[u8]) -> Option<u64> {
    let count = ChildRef::from_cell(cell)?.count;
    (count > 0).then_some(count)
}

/// Removes a length and its cell from the front of `rest`. Returns `None` if either is truncated.
#[inline]
fn take_cell<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, after_length) = rest.split_first_chunk()?;
    let (cell, after_cell) = after_length.split_at_checked(u16::from_le_bytes(*length).into())?;
    *rest = after_cell;
    Some(cell)
}

/// Returns whether `bytes` starts with a sort key that is less than `key`. Keys of eight bytes are
/// compared as integers. For other widths, the bytes after the sort key cannot change the result,
/// because a slice that starts with `key` is never less than `key`.
#[inline]
fn starts_below(bytes: &[u8], key: &[u8]) -> bool {
    match (bytes.first_chunk(), key.as_array()) {
        (Some(stored), Some(key)) => u64::from_be_bytes(*stored) < u64::from_be_bytes(*key),
        _ => bytes < key,
    }
}
