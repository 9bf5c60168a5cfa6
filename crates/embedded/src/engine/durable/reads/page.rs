//! Reads one page of a range, by merging a storage snapshot with the dirty keys. `page_builder.rs`
//! collects the entries and decides when the page is full.
//!
//! A page takes at most two storage scans (*spans*). The first one stops after
//! `SCAN_CACHED_RECORDS_MAX` keys, and the second one continues without filling the block cache.

use std::ops::ControlFlow;

use kvstore_storage::{EngineError, ReservedRead};
use kvstore_types::{Key, Page, RangeQuery};

use super::{
    dirty_keys::{DirtyKeyOverlay, DirtyKeys},
    page_builder::{PageBuilder, ScanStep, ScanStop},
    read_view::ReadView,
};
use crate::tables::{ReadMode, ScanRange, StorageEngine, Table, layout::key_after};

/// Fills `page` from the snapshot in `view` and the dirty keys in `overlay`.
pub(super) fn read_page<'a, T: StorageEngine>(
    page: PageBuilder<'a>,
    view: &ReadView<'_, T>,
    overlay: &'a DirtyKeyOverlay,
) -> Result<ReservedRead<Page>, EngineError> {
    let scan = page.scan;
    let mut merge = PageMerge { dirty: DirtyKeys::new(scan, overlay), page, view };

    let first_span = remaining_span(scan, scan.after.as_ref().map(Key::as_bytes));
    let mut step = merge.scan_span(first_span, view.mode)?;

    if let ControlFlow::Break(ScanStop::CacheLimit) = step {
        // A page of this length would delay the other requests of an async worker.
        if view.mode == ReadMode::MemoryOnly {
            return Err(EngineError::WouldBlock);
        }
        let second_span = remaining_span(scan, Some(merge.page.last_examined_key()));
        step = merge.scan_span(second_span, ReadMode::Uncached)?;
    }

    if let ControlFlow::Break(ScanStop::PageFull) = step {
        merge.page.set_next_page()?;
    }
    Ok(merge.page.finish())
}

struct PageMerge<'a, 'v, 's, T: StorageEngine> {
    dirty: DirtyKeys<'a>,
    page: PageBuilder<'a>,
    view: &'v ReadView<'s, T>,
}

impl<T: StorageEngine> PageMerge<'_, '_, '_, T> {
    /// Adds the stored records in `span` and the dirty keys. Returns `Continue` if it has reached
    /// the end of the range.
    fn scan_span(&mut self, span: ScanRange, mode: ReadMode) -> ScanStep {
        let view = self.view;
        let scanned =
            view.storage.scan(Table::Entries, span, Some(&view.snapshot), mode, |key, stored| {
                self.add_up_to_record(key, stored)
            });

        match scanned {
            Ok(Some(stop)) => Ok(ControlFlow::Break(stop)),
            // The stored records are exhausted, but dirty keys may follow the last record.
            Ok(None) => self.add_remaining_dirty_keys(),
            // The scan looks at one more record than it returns. If that record is corrupt, only
            // the next page fails, so that every intact record can be listed.
            Err(EngineError::Corrupt(_)) if self.page.has_all_entries() => {
                Ok(ControlFlow::Break(ScanStop::PageFull))
            }
            Err(error) => Err(error),
        }
    }

    /// Adds the dirty keys before a stored record, and then the record if it is still current.
    #[inline]
    fn add_up_to_record(&mut self, key: &[u8], stored: &[u8]) -> ScanStep {
        while let Some((dirty_key, state)) = self.dirty.take_if_before(key) {
            let step = self.page.add_dirty(dirty_key, state)?;
            if step.is_break() {
                return Ok(step);
            }
        }

        // A dirty state of the same key has replaced or deleted the stored record.
        match self.dirty.take_if_equal(key) {
            Some((dirty_key, state)) => self.page.add_dirty(dirty_key, state),
            None => self.page.add_stored(self.view, key, stored),
        }
    }

    fn add_remaining_dirty_keys(&mut self) -> ScanStep {
        while let Some((key, state)) = self.dirty.take_next() {
            let step = self.page.add_dirty(key, state)?;
            if step.is_break() {
                return Ok(step);
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}

/// Returns the part of a query's range that remains after the key `after`.
fn remaining_span(scan: &RangeQuery, after: Option<&[u8]>) -> ScanRange {
    let mut lower = scan.range.lower().to_vec();
    let mut upper = scan.range.upper();

    if let Some(after) = after {
        if scan.reverse {
            // The upper bound is exclusive, so `after` itself is left out.
            upper = Some(match upper {
                Some(range_end) => range_end.min(after.to_vec()),
                None => after.to_vec(),
            });
        } else {
            lower = lower.max(key_after(after));
        }
    }
    ScanRange { lower, upper, reverse: scan.reverse }
}
