//! The stored form of a tree page. Pages are edited as bytes, without decoding their cells.
//!
//! A page consists of one byte with its level, followed by cells that each have a two-byte length.
//! Every cell starts with a big-endian sort key, whose width is fixed for the tree. In a leaf
//! (level 0), the rest of the cell is opaque. In an inner page, the sort key is the lowest one in a
//! child, and it is followed by the child's page number and its number of elements.

use std::{num::NonZero, ops::Range, sync::Arc};

use arrayvec::ArrayVec;
use bytes::Bytes;

const LENGTH_BYTES: usize = 2;
/// The width of a page number and of an element count.
const NUMBER_BYTES: usize = 6;

/// A sort key of up to 16 bytes, followed by a [`ChildRef`].
pub(super) type InnerCell = ArrayVec<u8, { 16 + 2 * NUMBER_BYTES }>;

/// A well-formed page. Cloning it is cheap.
#[derive(Debug, Clone)]
pub(crate) struct TreePage(Arc<IndexedPage>);

#[derive(Debug)]
struct IndexedPage {
    bytes: Bytes,
    /// The offset of each cell's length, followed by the size of the page.
    offsets: Vec<u32>,
    count: u64,
}

/// The reference to a page in its parent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ChildRef {
    pub(super) page: u64,
    pub(super) count: u64,
}

impl ChildRef {
    pub(super) fn from_cell(cell: &[u8]) -> Self {
        let numbers: &[u8; 2 * NUMBER_BYTES] = cell.last_chunk().unwrap_or(&[0; _]);
        let [page @ .., _, _, _, _] = numbers;
        let [_, _, _, _, count @ ..] = numbers;
        let page = u64::from_le_bytes(*page) << 16 >> 16;
        let count = u64::from_le_bytes(*count) >> 16;
        Self { page, count }
    }
}

impl TreePage {
    pub(super) fn empty(level: u8) -> Self {
        Self(Arc::new(IndexedPage { bytes: vec![level].into(), offsets: vec![1], count: 0 }))
    }

    /// Checks and indexes a page in one pass. Returns `None` unless it is well-formed.
    pub(super) fn decode(bytes: Bytes, key_bytes: usize) -> Option<Self> {
        let size = u32::try_from(bytes.len()).ok()?;
        let (&level, mut rest) = bytes.split_first()?;
        let mut offsets = Vec::with_capacity(rest.len() / 14 + 1);
        let mut count = 0_u64;
        if level == 0 {
            while let Some((length, after)) = rest.split_first_chunk() {
                offsets.push(size.wrapping_sub(rest.len() as u32));
                let length = usize::from(u16::from_le_bytes(*length));
                rest = after.get(length..).filter(|_| length >= key_bytes)?;
            }
            count = offsets.len() as u64;
        } else {
            let length = u16::try_from(key_bytes + 2 * NUMBER_BYTES).ok()?;
            let cells = rest.chunks_exact(LENGTH_BYTES + usize::from(length));
            rest = cells.remainder();
            for cell in cells {
                let weight = NonZero::new(ChildRef::from_cell(cell).count)?;
                let has_same_length = cell.starts_with(&length.to_le_bytes());
                count = count.checked_add(weight.get()).filter(|_| has_same_length)?;
            }
            offsets.extend((1..size).step_by(LENGTH_BYTES + usize::from(length)));
        }
        offsets.push(size);
        rest.is_empty().then(|| Self(Arc::new(IndexedPage { bytes, offsets, count })))
    }

    pub(super) fn bytes(&self) -> &Bytes {
        &self.0.bytes
    }

    /// Returns a copy that keeps no larger buffer or memory reservation alive.
    pub(super) fn detached(&self) -> Self {
        let IndexedPage { bytes, offsets, count } = &*self.0;
        let bytes = Bytes::copy_from_slice(bytes);
        Self(Arc::new(IndexedPage { bytes, offsets: offsets.clone(), count: *count }))
    }

    /// Returns the memory for the cells and their offsets.
    pub(super) fn memory_bytes(&self) -> usize {
        self.size() + self.0.offsets.capacity() * size_of::<u32>()
    }

    pub(super) fn level(&self) -> u8 {
        self.bytes().first().copied().unwrap_or_default()
    }

    pub(super) fn size(&self) -> usize {
        self.bytes().len()
    }

    /// Returns the number of cells.
    pub(super) fn len(&self) -> usize {
        self.0.offsets.len() - 1
    }

    /// Returns the number of elements in or below the page.
    pub(super) fn count(&self) -> u64 {
        self.0.count
    }

    pub(super) fn cell(&self, index: usize) -> Option<&[u8]> {
        self.encoded(index..index + 1)?.get(LENGTH_BYTES..)
    }

    pub(super) fn cells(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.len()).map_while(|index| self.cell(index))
    }

    /// Appends cells by their positions. They share one copy of those cells, so they neither keep
    /// the page in memory nor contend with other readers for its reference count.
    pub(super) fn append_cells(&self, range: Range<usize>, cells: &mut Vec<Bytes>) -> Option<()> {
        let copy = Bytes::copy_from_slice(self.encoded(range)?);
        cells.extend(split_cells(&copy).map(|cell| copy.slice_ref(cell)));
        Some(())
    }

    /// Returns the children of an inner page from a position on. Their cells all have one size.
    pub(super) fn children(&self, from: usize) -> impl Iterator<Item = ChildRef> + Clone {
        let cell_bytes = self.encoded(0..1).map_or(0, <[u8]>::len).max(2 * NUMBER_BYTES);
        let cells = self.encoded(from..self.len()).unwrap_or(&[]);
        cells.chunks_exact(cell_bytes).map(ChildRef::from_cell)
    }

    /// Returns the position and the first rank of the child that holds `rank`, or else of the last.
    pub(super) fn find_rank(&self, rank: u64) -> Option<(usize, u64)> {
        let last = self.len().checked_sub(1)?;
        let last_start = self.count() - ChildRef::from_cell(self.cell(last)?).count;
        if rank >= last_start {
            return Some((last, last_start));
        }
        let mut rest = rank;
        let index = self
            .children(0)
            .position(|child| rest.checked_sub(child.count).map(|after| rest = after).is_none())?;
        Some((index, rank - rest))
    }

    /// Returns the number of cells whose sort key is less than `key`.
    pub(super) fn find_key(&self, key: &[u8]) -> usize {
        let is_less = |own: &[u8]| match own.first_chunk().zip(key.as_array()) {
            Some((own, key)) => u64::from_be_bytes(*own) < u64::from_be_bytes(*key),
            None => own < key,
        };
        let bytes = &self.bytes()[..];
        let offsets = &self.0.offsets;
        offsets.partition_point(|at| bytes.get(*at as usize + LENGTH_BYTES..).is_some_and(is_less))
    }

    /// Returns the cell that refers to this page in its parent, or `None` if the page is empty.
    pub(super) fn parent_cell(&self, key_bytes: usize, number: u64) -> Option<InnerCell> {
        let mut cell = InnerCell::try_from(self.cell(0)?.get(..key_bytes)?).ok()?;
        for number in [number, self.count()] {
            cell.try_extend_from_slice(number.to_le_bytes().first_chunk::<NUMBER_BYTES>()?).ok()?;
        }
        Some(cell)
    }

    /// Replaces a range of cells. Returns `None` if the range is invalid or a cell has 64 KiB.
    pub(super) fn splice(&self, range: Range<usize>, cells: &[impl AsRef<[u8]>]) -> Option<Self> {
        let level = self.level();
        let removed = self.encoded(range.clone())?;
        let added: usize = cells.iter().map(|cell| LENGTH_BYTES + cell.as_ref().len()).sum();
        let mut count =
            self.count() - split_cells(removed).map(|cell| weight(level, cell)).sum::<u64>();
        let mut bytes = Vec::with_capacity(self.size() - removed.len() + added);
        let mut offsets = Vec::with_capacity(self.0.offsets.len() + cells.len());
        bytes.push(level);
        bytes.extend_from_slice(self.encoded(0..range.start)?);
        offsets.extend_from_slice(self.0.offsets.get(..range.start)?);

        for cell in cells.iter().map(AsRef::as_ref) {
            offsets.push(bytes.len().try_into().ok()?);
            bytes.extend_from_slice(&u16::try_from(cell.len()).ok()?.to_le_bytes());
            bytes.extend_from_slice(cell);
            count += weight(level, cell);
        }
        bytes.extend_from_slice(self.encoded(range.end..self.len())?);
        let shift = added.wrapping_sub(removed.len()) as u32;
        offsets.extend(self.0.offsets.get(range.end..)?.iter().map(|at| at.wrapping_add(shift)));
        Some(Self(Arc::new(IndexedPage { bytes: bytes.into(), offsets, count })))
    }

    /// Splits the page before the cell at `index`.
    pub(super) fn split(&self, index: usize) -> Option<[Self; 2]> {
        const NOTHING: &[&[u8]] = &[];
        Some([self.splice(index..self.len(), NOTHING)?, self.splice(0..index, NOTHING)?])
    }

    /// Returns the number of cells whose middle is in the first half of the page.
    pub(super) fn middle(&self) -> usize {
        let cells = self.0.offsets.array_windows();
        cells.take_while(|[start, end]| ((start + end) as usize) < self.size()).count()
    }

    pub(super) fn join(&self, right: &Self) -> Option<Self> {
        self.splice(self.len()..self.len(), &Vec::from_iter(right.cells()))
    }

    /// Returns a range of cells with their lengths.
    fn encoded(&self, range: Range<usize>) -> Option<&[u8]> {
        let offset = |index: usize| self.0.offsets.get(index).map(|at| *at as usize);
        self.bytes().get(offset(range.start)?..offset(range.end)?)
    }
}

/// Returns the number of elements that a cell stands for.
fn weight(level: u8, cell: &[u8]) -> u64 {
    if level == 0 { 1 } else { ChildRef::from_cell(cell).count }
}

fn split_cells(mut rest: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, after) = rest.split_first_chunk()?;
        let cell;
        (cell, rest) = after.split_at_checked(u16::from_le_bytes(*length).into())?;
        Some(cell)
    })
}
