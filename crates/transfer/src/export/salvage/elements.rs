//! Reads the elements of a collection for `--skip-unreadable`, and skips the unreadable ones.
//!
//! The cursor `@N` addresses the element at position N, so the search for the next readable element
//! is a search over positions.

use kvstore_client::{ClientError, ElementsResponse};
use kvstore_types::{Key, limits::ELEMENTS_MAX};

use super::{
    reader::{ProbeReader, ReadOutcome, classify, shrink},
    reporter::SkipReporter,
};

/// The first character of the cursors of a hash with field TTLs.
const SCAN_CURSOR_START: char = 's';

pub(super) struct ElementSalvage<'a> {
    pub(super) reader: &'a ProbeReader,
    pub(super) reporter: &'a SkipReporter,
    pub(super) key: &'a Key,
}

impl ElementSalvage<'_> {
    /// Returns the first readable page of elements from `cursor`, which points to `position`. Moves
    /// `position` past the elements that it skips.
    pub(super) async fn read_page(
        &self,
        cursor: Option<&str>,
        position: &mut u64,
    ) -> Result<Option<ElementsResponse>, ClientError> {
        let key = self.key;
        // `shrink` halves the limit until the page is readable, or until even one element is not.
        let outcome =
            shrink(ELEMENTS_MAX, |limit| self.reader.read_elements(key, cursor, limit)).await?;
        if let ReadOutcome::Readable(page) = outcome {
            return Ok(page);
        }

        // A hash with field TTLs is read in scan order, so `position` does not identify the fields
        // that have been read. Repeating a field is harmless, so continue from the first position.
        if cursor.is_some_and(|cursor| cursor.starts_with(SCAN_CURSOR_START)) {
            self.reporter.report(&format!("some fields of the hash {key:?}"));
            *position = 0;
        }

        // The empty page at the end supplies the length. `None` means that the key is gone.
        let Some(end) = self.reader.page_after_last_element(key).await? else { return Ok(None) };
        let length = end.length;
        let has_elements_to_skip = *position < length;
        if !has_elements_to_skip {
            return self.repeat_failed_read(cursor).await;
        }

        let (next_readable, page) = self.search_element(*position, end).await?;
        // An empty collection in the output would replace an intact copy at the destination.
        let is_entirely_unreadable = *position == 0 && next_readable == length;
        if is_entirely_unreadable {
            return self.repeat_failed_read(cursor).await;
        }

        if next_readable > *position {
            // Positions start at 0, but the message counts elements from 1.
            let from = *position + 1;
            self.reporter.report(&format!(
                "the elements {from} to {next_readable} of the collection {key:?}"
            ));
        }
        *position = next_readable;
        Ok(page)
    }

    /// Repeats the smallest read that has failed, to pass the server's error on to the caller. The
    /// caller then skips and reports the rest of the collection.
    async fn repeat_failed_read(
        &self,
        cursor: Option<&str>,
    ) -> Result<Option<ElementsResponse>, ClientError> {
        self.reader.read_elements(self.key, cursor, 1).await
    }

    /// Returns the first readable position from `start`, and the page at that position. If there is
    /// none, returns the length of the collection and `end`, the page after the last element.
    async fn search_element(
        &self,
        start: u64,
        end: ElementsResponse,
    ) -> Result<(u64, Option<ElementsResponse>), ClientError> {
        let mut low = start;
        let mut high = end.length;
        let mut page = Some(end);

        // This is a binary search, except that near positions are tried first, so that the search
        // does not jump over readable elements. The distance from `low` grows as 0, 1, 3, 7, ...
        let mut distance = 0_u64;
        while low < high {
            let distance_to_middle = (high - low) / 2;
            let probe = low + distance.min(distance_to_middle);
            match classify(self.reader.element_at(self.key, probe).await)? {
                ReadOutcome::Readable(found) => {
                    high = probe;
                    page = found;
                }
                ReadOutcome::Unreadable => {
                    low = probe + 1;
                    distance = distance.saturating_mul(2).saturating_add(1);
                }
            }
        }

        Ok((high, page))
    }
}
