//! Copies elements to a new tree, for `COPY` and for trims that keep few elements.

use std::ops::Range;

use kvstore_types::{CollectionKind, Key, limits::TRANSACTION_ITEMS_MAX};

use super::Collection;
use crate::{
    Permission, TransactionView, ViewError,
    collections::{
        field_ttls::reminders::HashReminder, groups::export_cursor::GroupCursor, tree::Direction,
    },
    formats::{
        element::has_members,
        head::{PagedHead, ReminderState},
    },
    limits::{TRIM_COPIED_BYTES_MAX, TRIMMED_IN_PLACE_MAX},
};

impl Collection {
    /// Removes all other ranks by copying `kept` to a new tree, and leaves the old tree to the
    /// garbage collector. Returns `false` and changes nothing unless this saves much work.
    pub fn try_keep_only(
        &mut self,
        view: &mut TransactionView,
        kept: &[Range<u64>],
    ) -> Result<bool, ViewError> {
        let kept_count: u64 = kept.iter().map(|range| range.end.saturating_sub(range.start)).sum();
        let removed_count = self.len().saturating_sub(kept_count);
        let fits_in_transaction = kept_count <= TRANSACTION_ITEMS_MAX as u64 / 2;
        let is_cheaper =
            fits_in_transaction && removed_count > TRIMMED_IN_PLACE_MAX.max(kept_count * 2);
        if !is_cheaper {
            return Ok(false);
        }

        let Some(head) = self.elements.paged_head() else { return Ok(false) };
        if !self.is_small_enough_to_copy(view, *head, kept)? {
            return Ok(false);
        }

        // Only the elements are taken from the copy, so the rest of the head stays unchanged.
        let copy = self.copy(view, self.elements.key().clone(), kept)?;
        let (_, body) = copy.elements.into_key_and_body();
        self.elements.replace_body(body);
        Ok(true)
    }

    /// Stores a copy of the elements, the consumer groups and the expiry under the key `to`.
    pub fn copy_to(mut self, view: &mut TransactionView, to: Key) -> Result<(), ViewError> {
        view.caller().check_key(Permission::Write, &to)?;

        // Each member needs an index entry, so this copy could never be committed.
        if has_members(self.elements.kind()) && self.len() > TRANSACTION_ITEMS_MAX as u64 {
            return Err(ViewError::TooManyKeys);
        }

        let all_ranks = 0..self.len();
        let mut copy = self.copy(view, to, std::slice::from_ref(&all_ranks))?;

        // Only a stream has consumer groups. Without groups, the cursor is `None` from the start.
        let mut cursor = self.groups.head().map(|_| GroupCursor::START);
        while let Some(from) = cursor {
            let no_limit = usize::MAX;
            let (records, next) = self.groups(view).export(from, no_limit)?;
            copy.groups(view).import(&records)?;
            cursor = next;
        }

        copy.save(view)
    }

    /// Returns whether a trim may copy the elements in these ranges. It reads no overflow values.
    fn is_small_enough_to_copy(
        &self,
        view: &mut TransactionView,
        head: PagedHead,
        ranges: &[Range<u64>],
    ) -> Result<bool, ViewError> {
        let kind = self.elements.kind();
        let mut paged = self.elements.paged(view, head);
        let mut bytes = 0_u64;

        for mut range in ranges.iter().cloned() {
            while !range.is_empty() {
                let cells = paged.next_cells(&mut range, Direction::Forward)?;
                bytes = cells.iter().map(|cell| cell.size(kind)).fold(bytes, u64::saturating_add);
                if bytes > TRIM_COPIED_BYTES_MAX {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Returns an unsaved collection for the key `to` with the elements in these ranges of ranks.
    fn copy(
        &self,
        view: &mut TransactionView,
        to: Key,
        ranges: &[Range<u64>],
    ) -> Result<Self, ViewError> {
        let kind = self.elements.kind();
        let mut copy = Self::empty(to, kind, self.ttl);
        if self.uses_field_ttls() {
            // The copy needs its own reminder to delete expired fields, because a reminder names
            // one key.
            copy.reminder = HashReminder::new(ReminderState::Missing);
        }

        for range in ranges.iter().cloned() {
            self.elements.visit_range(view, range, Direction::Forward, |view, element| {
                match kind {
                    CollectionKind::Hash => copy.copy_field(view, element)?,
                    _ => copy.insert(view, copy.len(), element)?,
                }
                Ok::<_, ViewError>(true)
            })?;
        }

        // `last_key` is the highest stream ID or insertion counter ever used. The element that had
        // that key may not have been copied, but the copy must not use the key again.
        copy.elements.raise_last_key(self.elements.last_key());
        copy.mark_changed();
        Ok(copy)
    }
}
