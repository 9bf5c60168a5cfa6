//! Builds changed copies of a tree page by copying bytes, without decoding its cells.

use std::{ops::Range, sync::Arc};

use super::{IndexedPage, InnerCell, LENGTH_BYTES, NUMBER_BYTES, TreePage, elements_below};

impl TreePage {
    /// Replaces a range of cells. Returns `None` if the range is invalid, a cell has 64 KiB or
    /// more, or a cell for an inner page does not refer to any elements.
    pub(crate) fn splice(&self, range: Range<usize>, cells: &[impl AsRef<[u8]>]) -> Option<Self> {
        let level = self.level();
        let removed_bytes = self.encoded(range.clone())?.len();
        let added_bytes: usize = cells.iter().map(|cell| LENGTH_BYTES + cell.as_ref().len()).sum();
        let mut count = self.count_without(range.clone())?;

        // The cells before the range keep their offsets.
        let mut bytes = Vec::with_capacity(self.size() - removed_bytes + added_bytes);
        let mut offsets = Vec::with_capacity(self.0.offsets.len() + cells.len());
        bytes.push(level);
        bytes.extend_from_slice(self.encoded(0..range.start)?);
        offsets.extend_from_slice(self.0.offsets.get(..range.start)?);

        for cell in cells.iter().map(AsRef::as_ref) {
            offsets.push(bytes.len().try_into().ok()?);
            bytes.extend_from_slice(&u16::try_from(cell.len()).ok()?.to_le_bytes());
            bytes.extend_from_slice(cell);

            let element_count = if level == 0 { 1 } else { elements_below(cell)? };
            count = count.checked_add(element_count)?;
        }

        // The cells after the range move by the change in size. If the page shrinks, the shift is a
        // negative number in two's complement, so the wrapping addition lowers the offsets.
        let shift = added_bytes.wrapping_sub(removed_bytes) as u32;
        bytes.extend_from_slice(self.encoded(range.end..self.len())?);
        offsets.extend(
            self.0.offsets.get(range.end..)?.iter().map(|offset| offset.wrapping_add(shift)),
        );

        Some(Self(Arc::new(IndexedPage { bytes: bytes.into(), offsets, count, level })))
    }

    /// Returns the number of elements that remain if a range of cells is removed.
    fn count_without(&self, range: Range<usize>) -> Option<u64> {
        if self.level() == 0 {
            return self.count().checked_sub(range.len() as u64);
        }

        let mut count = self.count();
        for index in range {
            count = count.checked_sub(self.child(index)?.count)?;
        }
        Some(count)
    }

    /// Splits the page before the cell at `index`.
    pub(crate) fn split(&self, index: usize) -> Option<[Self; 2]> {
        const NOTHING: &[&[u8]] = &[];
        Some([self.splice(index..self.len(), NOTHING)?, self.splice(0..index, NOTHING)?])
    }

    /// Returns the number of cells whose middle is in the first half of the page.
    pub(crate) fn middle(&self) -> usize {
        // This compares `(start + end) / 2` with `size / 2`.
        let cells = self.0.offsets.array_windows();
        cells.take_while(|[start, end]| ((start + end) as usize) < self.size()).count()
    }

    /// Appends the cells of the next page. Returns `None` if that page has another level.
    pub(crate) fn join(&self, right: &Self) -> Option<Self> {
        if self.level() != right.level() {
            return None;
        }
        self.splice(self.len()..self.len(), &right.cells()?)
    }

    /// Returns the cell that refers to this page in its parent. Returns `None` if the page is empty
    /// or a number does not fit into the cell.
    pub(crate) fn parent_cell(&self, key_bytes: usize, number: u64) -> Option<InnerCell> {
        let lowest_key = self.cell(0)?.get(..key_bytes)?;

        let mut cell = InnerCell::try_from(lowest_key).ok()?;
        cell.try_extend_from_slice(&encode_number(number)?).ok()?;
        cell.try_extend_from_slice(&encode_number(self.count())?).ok()?;
        Some(cell)
    }
}

/// Encodes a page number or an element count. Returns `None` if it is too large.
#[inline]
fn encode_number(number: u64) -> Option<[u8; NUMBER_BYTES]> {
    match number.to_le_bytes() {
        [low @ .., 0, 0] => Some(low),
        _ => None,
    }
}
