//! The stored form of a tree page. Pages are edited as bytes, without decoding their cells.
//!
//! A page consists of one byte with its level, followed by cells that each have a two-byte length.
//! Every cell starts with a big-endian sort key, whose width is fixed for the tree. In a leaf
//! (level 0), the rest of the cell is opaque. In an inner page, the sort key is the lowest one in a
//! child, and it is followed by the child's page number and its number of elements.

use std::ops::Range;

use bytes::Bytes;

const LENGTH_BYTES: usize = 2;
/// The width of a page number and of an element count.
const NUMBER_BYTES: usize = 6;

#[derive(Debug, Clone)]
pub(super) struct TreePage(Bytes);

/// The reference to a page in its parent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ChildRef {
    pub(super) page: u64,
    pub(super) count: u64,
}

impl ChildRef {
    pub(super) fn from_cell(cell: &[u8]) -> Self {
        let [p0, p1, p2, p3, p4, p5, c0, c1, c2, c3, c4, c5] =
            cell.last_chunk().copied().unwrap_or_default();
        Self {
            page: u64::from_le_bytes([p0, p1, p2, p3, p4, p5, 0, 0]),
            count: u64::from_le_bytes([c0, c1, c2, c3, c4, c5, 0, 0]),
        }
    }
}

impl TreePage {
    pub(super) fn empty(level: u8) -> Self {
        Self(vec![level].into())
    }

    /// Returns `None` unless the bytes are a well-formed page with `count` elements below it.
    pub(super) fn decode(bytes: Bytes, key_bytes: usize, count: u64) -> Option<Self> {
        let page = Self(bytes);
        let (is_leaf, mut size, mut found) = (page.level() == 0, 1, 0);
        for cell in page.cells() {
            let is_valid = if is_leaf {
                cell.len() >= key_bytes
            } else {
                cell.len() == key_bytes + 2 * NUMBER_BYTES
            };
            let weight = if is_leaf { 1 } else { ChildRef::from_cell(cell).count };
            if !is_valid || weight == 0 {
                return None;
            }
            (size, found) = (size + LENGTH_BYTES + cell.len(), u64::checked_add(found, weight)?);
        }
        (size == page.size() && found == count).then_some(page)
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub(super) fn into_bytes(self) -> Bytes {
        self.0
    }

    pub(super) fn level(&self) -> u8 {
        self.0.first().copied().unwrap_or_default()
    }

    pub(super) fn size(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.size() <= 1
    }

    pub(super) fn cells(&self) -> impl Iterator<Item = &[u8]> {
        split_cells(self.body())
    }

    /// Appends cells by their positions. They share one copy of those cells, so they neither keep
    /// the page in memory nor contend with other readers for its reference count.
    pub(super) fn append_cells(&self, range: Range<usize>, cells: &mut Vec<Bytes>) {
        let copy = Bytes::copy_from_slice(self.0.get(self.offsets(range)).unwrap_or_default());
        cells.extend(split_cells(&copy).map(|cell| copy.slice_ref(cell)));
    }

    pub(super) fn children(&self) -> impl Iterator<Item = ChildRef> {
        self.cells().map(ChildRef::from_cell)
    }

    /// Returns the number of elements in or below the page.
    pub(super) fn count(&self) -> u64 {
        match self.level() {
            0 => self.cells().count() as u64,
            _ => self.children().map(|child| child.count).sum(),
        }
    }

    /// Returns the cell that refers to this page in its parent.
    pub(super) fn parent_cell(&self, key_bytes: usize, number: u64, count: u64) -> Vec<u8> {
        let mut cell = Vec::with_capacity(key_bytes + 2 * NUMBER_BYTES);
        cell.extend(self.cells().next().unwrap_or_default().iter().take(key_bytes));
        for number in [number, count] {
            cell.extend(number.to_le_bytes().into_iter().take(NUMBER_BYTES));
        }
        cell
    }

    /// Replaces a range of cells. A cell must be smaller than 64 KiB.
    pub(super) fn splice(&self, range: Range<usize>, cells: &[impl AsRef<[u8]>]) -> Self {
        let Range { start, end } = self.offsets(range);
        let added: usize = cells.iter().map(|cell| LENGTH_BYTES + cell.as_ref().len()).sum();
        let mut bytes = Vec::with_capacity(self.size() - (end - start) + added);
        bytes.extend_from_slice(self.0.get(..start).unwrap_or_default());
        for cell in cells {
            bytes.extend_from_slice(&(cell.as_ref().len() as u16).to_le_bytes());
            bytes.extend_from_slice(cell.as_ref());
        }
        bytes.extend_from_slice(self.0.get(end..).unwrap_or_default());
        Self(bytes.into())
    }

    /// Splits the page before the cell at `index`.
    pub(super) fn split(&self, index: usize) -> [Self; 2] {
        const NOTHING: &[&[u8]] = &[];
        [self.splice(index..usize::MAX, NOTHING), self.splice(0..index, NOTHING)]
    }

    /// Returns the number of cells that start in the first half of the page.
    pub(super) fn middle(&self) -> usize {
        let mut offset = 0;
        let is_in_first_half = |cell: &&[u8]| {
            offset += LENGTH_BYTES + cell.len();
            offset - cell.len() / 2 < self.size() / 2
        };
        self.cells().take_while(is_in_first_half).count()
    }

    pub(super) fn join(&self, right: &Self) -> Self {
        Self([&self.0, right.body()].concat().into())
    }

    /// Returns the bytes that a range of cells occupies.
    fn offsets(&self, range: Range<usize>) -> Range<usize> {
        let mut sizes = self.cells().map(|cell| LENGTH_BYTES + cell.len());
        let start = 1 + sizes.by_ref().take(range.start).sum::<usize>();
        let end = start + sizes.take(range.len()).sum::<usize>();
        start..end
    }

    fn body(&self) -> &[u8] {
        self.0.get(1..).unwrap_or_default()
    }
}

fn split_cells(mut rest: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, after) = rest.split_first_chunk()?;
        let cell;
        (cell, rest) = after.split_at_checked(u16::from_le_bytes(*length).into())?;
        Some(cell)
    })
}
