//! Checks a stored tree page and finds the offsets of its cells. `page/mod.rs` shows the format.

use std::sync::Arc;

use bytes::Bytes;

use super::{
    CHILD_BYTES, IndexedPage, LENGTH_BYTES, LEVEL_BYTES, TreePage, elements_below, take_cell,
};

/// The cell size from which the number of cells in a page is estimated.
const ESTIMATED_CELL_BYTES: usize = 14;

impl TreePage {
    /// Checks and indexes a page in one pass. Returns `None` unless it is well-formed.
    pub(crate) fn decode(bytes: Bytes, key_bytes: usize) -> Option<Self> {
        let size = u32::try_from(bytes.len()).ok()?;
        let (&level, cells) = bytes.split_first()?;

        let mut offsets = Vec::with_capacity(cells.len() / ESTIMATED_CELL_BYTES + 1);
        let count = if level == 0 {
            index_leaf_cells(cells, size, key_bytes, &mut offsets)?
        } else {
            index_inner_cells(cells, size, key_bytes, &mut offsets)?
        };
        offsets.push(size);

        Some(Self(Arc::new(IndexedPage { bytes, offsets, count, level })))
    }
}

/// Checks the cells of a leaf and records their offsets. Returns the number of elements.
#[inline]
fn index_leaf_cells(
    mut cells: &[u8],
    page_size: u32,
    key_bytes: usize,
    offsets: &mut Vec<u32>,
) -> Option<u64> {
    while cells.len() >= LENGTH_BYTES {
        // `cells` is the unread end of the page, so this is the offset of the next cell.
        offsets.push(page_size.wrapping_sub(cells.len() as u32));
        let cell = take_cell(&mut cells)?;
        if cell.len() < key_bytes {
            return None;
        }
    }

    cells.is_empty().then_some(offsets.len() as u64)
}

/// Checks the cells of an inner page and records their offsets. Returns the number of elements
/// below the page.
#[inline]
fn index_inner_cells(
    cells: &[u8],
    page_size: u32,
    key_bytes: usize,
    offsets: &mut Vec<u32>,
) -> Option<u64> {
    let length = u16::try_from(key_bytes + CHILD_BYTES).ok()?;
    let stride = LENGTH_BYTES + usize::from(length);
    let cells = cells.chunks_exact(stride);
    if !cells.remainder().is_empty() {
        return None;
    }

    let mut count = 0_u64;
    for cell in cells {
        if !cell.starts_with(&length.to_le_bytes()) {
            return None;
        }
        count = count.checked_add(elements_below(cell)?)?;
    }

    offsets.extend((LEVEL_BYTES..page_size).step_by(stride));
    Some(count)
}
