//! Determines which fields of a hash have expired. Such a field stays in the hash until it is
//! reclaimed, and commands treat it as missing.
//!
//! An expired field is *retained* if its deadline has passed only in a jump of the clock that may be
//! wrong ([`ConfirmedTime`]). It is hidden like the others, but only a client may delete it.
//!
//! A write that still saw a field can commit after the field's deadline, and can extend its TTL. If
//! a read had reported the field as expired in between, the field would seem to come back. An
//! operation that reports an expiry without changing the hash therefore calls `confirm_expiry`.

use std::ops::Range;

use kvstore_storage::ConfirmedTime;
use kvstore_types::Timestamp;

use super::{FieldExpiry, reminders::HashReminder};
use crate::{
    TransactionView, ViewError,
    collections::ranked_elements::RankedElements,
    formats::element::deadline::{FIRST_EXPIRING_KEY, FieldDeadline},
};

/// Reads the deadlines of an open hash. It never changes the fields.
pub struct ExpiryLookup<'a> {
    fields: &'a RankedElements,
    /// The reminder often shows without a read that no field has expired.
    reminder: HashReminder,
}

impl<'a> ExpiryLookup<'a> {
    pub(crate) const fn new(fields: &'a RankedElements, reminder: HashReminder) -> Self {
        Self { fields, reminder }
    }

    /// Returns the ranks of the expired fields. All other ranks are those of existing fields.
    pub(crate) fn expired_ranks(
        &self,
        view: &mut TransactionView,
    ) -> Result<Range<u64>, ViewError> {
        let expired = self.unconfirmed_ranks(view)?;
        if !expired.is_empty() {
            let last_expired = self.fields.cell_at(view, expired.end - 1)?;
            self.confirm_expiry(view, last_expired.sort_key())?;
        }
        Ok(expired)
    }

    /// Like [`Self::expired_ranks`], for a stale read or a caller that changes the hash anyway.
    pub fn unconfirmed_ranks(&self, view: &mut TransactionView) -> Result<Range<u64>, ViewError> {
        self.ranks_until(view, view.now())
    }

    /// Returns the ranks of the expired fields that may be deleted, before and after the retained
    /// ones. The deletion makes earlier writes conflict, so `confirm_expiry` is not needed.
    pub fn deletable_ranks(
        &self,
        view: &mut TransactionView,
        confirmed: ConfirmedTime,
    ) -> Result<[Range<u64>; 2], ViewError> {
        let expired = self.ranks_until(view, confirmed.none_passed_after())?;
        let Some(skipped) = confirmed.skipped() else { return Ok([expired, 0..0]) };

        let retained_start = self.rank_after(view, skipped.after, &expired)?;
        let retained_end = self.rank_after(view, skipped.until, &expired)?;
        Ok([expired.start..retained_start, retained_end..expired.end])
    }

    /// Returns the rank of the first field that expires after `time`, clamped to `ranks`.
    fn rank_after(
        &self,
        view: &mut TransactionView,
        time: Timestamp,
        ranks: &Range<u64>,
    ) -> Result<u64, ViewError> {
        let rank = self.fields.rank_of(view, FieldDeadline::at(time).end_sort_key())?;
        Ok(rank.clamp(ranks.start, ranks.end))
    }

    /// Returns whether this hash counts as missing, because all of its fields have expired.
    #[inline]
    pub(crate) fn has_only_expired_fields(
        &self,
        view: &mut TransactionView,
    ) -> Result<bool, ViewError> {
        Ok(self.reminder.is_used() && self.ranks_until(view, view.now())? == (0..self.fields.len()))
    }

    /// Returns whether this hash may be deleted, because all of its fields have expired for good.
    #[inline]
    pub(crate) fn has_only_deletable_fields(
        &self,
        view: &mut TransactionView,
    ) -> Result<bool, ViewError> {
        if !self.has_only_expired_fields(view)? {
            return Ok(false);
        }

        let deletable = self.deletable_ranks(view, view.confirmed_time())?;
        Ok(rank_count(&deletable) == self.fields.len())
    }

    /// Returns the ranks of the fields whose deadlines are not after `time`.
    fn ranks_until(
        &self,
        view: &mut TransactionView,
        time: Timestamp,
    ) -> Result<Range<u64>, ViewError> {
        if !self.reminder.may_have_expired_fields(time) {
            return Ok(0..0);
        }

        let start = self.fields.rank_of(view, FIRST_EXPIRING_KEY)?;
        let end = self.fields.rank_of(view, FieldDeadline::at(time).end_sort_key())?;
        if start > end || end > self.fields.len() {
            return Err(self.fields.inconsistency(view));
        }
        Ok(start..end)
    }

    /// Returns the expiry of a field for a reply. `sort_key` is `None` if it is not stored.
    #[inline]
    pub(crate) fn of_field(
        &self,
        view: &mut TransactionView,
        sort_key: Option<u128>,
    ) -> Result<FieldExpiry, ViewError> {
        let expiry = FieldExpiry::of_sort_key(sort_key, view.now());
        if expiry == FieldExpiry::NoField
            && let Some(expired_key) = sort_key
        {
            self.confirm_expiry(view, expired_key)?;
        }
        Ok(expiry)
    }

    /// Makes sure that no write that has seen this field before its expiry can still commit. Unless
    /// the head was written after the deadline, the commit rewrites the head unchanged, so that
    /// such a write conflicts. A read without locks is repeated as a transaction for that purpose.
    fn confirm_expiry(&self, view: &mut TransactionView, sort_key: u128) -> Result<(), ViewError> {
        let Some(deadline) = FieldDeadline::of_sort_key(sort_key) else { return Ok(()) };
        let Some(head) = view.stored_entry(self.fields.key()) else { return Ok(()) };

        // A write that can still commit has read this head, so its clock is at least the head's
        // `updated_at`. If the deadline had passed by then, that write sees the field as expired.
        // A timestamp that is ahead of the view is from a wrong clock, and proves nothing.
        let written_at = head.header.updated_at;
        if deadline.has_passed(written_at) && written_at <= view.now() {
            return Ok(());
        }

        // A jump that may be wrong must not cause a write, after which the key would count as
        // written under the new clock and lose its own protection. The field may come back in any
        // case.
        let skipped = view.confirmed_time().skipped();
        if skipped.is_some_and(|skipped| deadline.has_passed(skipped.until)) {
            return Ok(());
        }
        view.fence_earlier_writes(self.fields.key())
    }

    /// Returns whether any field has a deadline that must be kept, because it is in the future or
    /// the field is retained.
    pub fn has_lasting_deadlines(&self, view: &mut TransactionView) -> Result<bool, ViewError> {
        if !self.reminder.is_used() {
            return Ok(false);
        }

        let first_expiring = self.fields.rank_of(view, FIRST_EXPIRING_KEY)?;
        let deletable = self.deletable_ranks(view, view.confirmed_time())?;
        Ok(first_expiring + rank_count(&deletable) < self.fields.len())
    }

    /// Returns the earliest deadline of any stored field, even if it has passed.
    pub(crate) fn earliest_deadline(
        &self,
        view: &mut TransactionView,
    ) -> Result<Option<FieldDeadline>, ViewError> {
        self.first_deadline_from(view, FIRST_EXPIRING_KEY)
    }

    pub(crate) fn first_deadline_after(
        &self,
        view: &mut TransactionView,
        time: Timestamp,
    ) -> Result<Option<FieldDeadline>, ViewError> {
        self.first_deadline_from(view, FieldDeadline::at(time).end_sort_key())
    }

    fn first_deadline_from(
        &self,
        view: &mut TransactionView,
        sort_key: u128,
    ) -> Result<Option<FieldDeadline>, ViewError> {
        let rank = self.fields.rank_of(view, sort_key)?;
        if rank >= self.fields.len() {
            return Ok(None);
        }
        Ok(FieldDeadline::of_sort_key(self.fields.cell_at(view, rank)?.sort_key()))
    }
}

pub fn rank_count(ranges: &[Range<u64>]) -> u64 {
    ranges.iter().map(|range| range.end - range.start).sum()
}
