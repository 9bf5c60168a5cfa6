//! A subset of a batch's items, for a batch that cannot be stored with a single request.

use std::borrow::Cow;

use kvstore_client::EncodedItems;

use super::rejection::RejectedLine;
use crate::import::batch::ImportBatch;

/// The items of a batch that are sent in one request.
pub(super) struct BatchPart<'a> {
    pub(crate) items: Cow<'a, EncodedItems>,
    /// The line number of each item.
    pub(crate) lines: Vec<u64>,
    /// Whether the part results from halving a request that was too large.
    pub(super) is_divided: bool,
}

impl<'a> BatchPart<'a> {
    /// Returns all items of a batch, except for those on `skipped_lines`.
    pub(super) fn whole(batch: &'a ImportBatch, skipped_lines: &[u64]) -> Self {
        let items = Cow::Borrowed(&batch.items);
        let whole = Self { items, lines: batch.lines.clone(), is_divided: false };
        if skipped_lines.is_empty() {
            return whole;
        }
        whole.keep_lines(|line| !skipped_lines.contains(&line))
    }

    /// Returns the line number of the middle item, or `None` if the part is empty.
    pub(super) fn middle_line(&self) -> Option<u64> {
        self.lines.get(self.lines.len() / 2).copied()
    }

    /// Divides the part into two halves. The second half starts with `middle_line`.
    pub(super) fn split_before(&self, middle_line: u64) -> (Self, Self) {
        let first_half = self.keep_lines(|line| line < middle_line);
        let second_half = self.keep_lines(|line| line >= middle_line);
        (Self { is_divided: true, ..first_half }, Self { is_divided: true, ..second_half })
    }

    pub(super) fn without_rejected(&self, rejected: &[RejectedLine]) -> Self {
        self.keep_lines(|line| rejected.iter().all(|rejection| rejection.line != line))
    }

    /// Returns a copy with only the items whose line numbers match `is_kept`.
    fn keep_lines(&self, is_kept: impl Fn(u64) -> bool) -> Self {
        let items =
            self.items.filter(|index| self.lines.get(index).is_none_or(|line| is_kept(*line)));
        let lines = self.lines.iter().copied().filter(|line| is_kept(*line)).collect();
        Self { items: Cow::Owned(items), lines, is_divided: self.is_divided }
    }
}
