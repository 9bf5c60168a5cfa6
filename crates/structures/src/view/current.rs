//! The transaction that is running on a view, and the record of what it has done there.

use std::{sync::Arc, time::Instant};

use kvstore_types::{ForwardId, Key, Receipt};
use smallvec::SmallVec;

use super::slots::KeySlot;
use crate::{
    Caller, CommitRevisions, DeletionAudit,
    hidden::{messages, part_keys::is_part},
};

/// The clock is read once in this many accesses to parts.
const ACCESSES_PER_TIME_CHECK: u32 = 16;

pub(super) struct CurrentTransaction {
    /// The transaction's number in its group, counted from 1. It stays 0 in a read without locks.
    number: usize,
    caller: Arc<Caller>,
    usage: KeyUsage,
    started: Option<Instant>,
    time_limit: Option<Instant>,
    part_accesses: u32,
}

/// What one transaction has done on a view. `keys` excludes messages and parts.
#[derive(Default)]
pub struct KeyUsage {
    pub keys: SmallVec<Key, 2>,
    /// Whether the transaction read any key. A transaction that only overwrites keys cannot
    /// conflict.
    pub has_read: bool,
    /// The number of writes, including those that were rolled back.
    pub writes: usize,
    /// Whether all of the transaction's writes are deletes, pops or trims.
    pub only_removes: bool,
    /// Set if the transaction has written on behalf of another node.
    pub receipt: Option<(ForwardId, Receipt)>,
    /// The bulk deletes to log if the transaction commits.
    pub audits: Vec<DeletionAudit>,
    /// Receives the revision if the transaction commits alone.
    pub revision_receiver: Option<CommitRevisions>,
    /// Whether the transaction may have seen the pending writes of an earlier transaction in its
    /// group.
    pub(super) may_see_others: bool,
}

impl CurrentTransaction {
    #[inline(always)]
    pub(super) fn new(caller: Arc<Caller>) -> Self {
        Self {
            number: 0,
            caller,
            usage: KeyUsage::default(),
            started: None,
            time_limit: None,
            part_accesses: 0,
        }
    }

    pub(super) fn begin_next(
        &mut self,
        caller: &Arc<Caller>,
        now: Instant,
        time_limit: Option<Instant>,
    ) {
        if !Arc::ptr_eq(&self.caller, caller) {
            self.caller = Arc::clone(caller);
        }

        self.number += 1;
        self.started = Some(now);
        self.time_limit = time_limit;
    }

    pub(super) const fn begin_read(&mut self) {
        self.started = None;
    }

    pub(super) fn take_usage(&mut self) -> KeyUsage {
        std::mem::take(&mut self.usage)
    }

    /// Returns `false` for a read that takes no locks.
    pub(super) const fn is_transaction(&self) -> bool {
        self.number > 0
    }

    pub(super) const fn caller(&self) -> &Arc<Caller> {
        &self.caller
    }

    pub(super) const fn time_limit(&self) -> Option<Instant> {
        self.time_limit
    }

    pub(super) fn started(&mut self) -> Instant {
        *self.started.get_or_insert_with(Instant::now)
    }

    /// Records that the transaction uses a slot. Messages and parts are not recorded.
    #[inline]
    pub(super) fn record_use(&mut self, slot: &mut KeySlot) {
        let previous_user = slot.replace_user(self.number);
        let is_first_use = previous_user != self.number;

        let key = slot.key();
        if is_first_use && !messages::is_reserved(key.as_str()) && !is_part(key.as_str()) {
            let was_used_earlier = previous_user != 0;
            self.usage.may_see_others |= was_used_earlier;
            self.usage.keys.push(key.clone());
        }
    }

    pub(super) const fn record_read(&mut self) {
        self.usage.has_read = true;
    }

    pub(super) const fn record_write(&mut self) {
        self.usage.writes += 1;
    }

    pub(super) const fn write_count(&self) -> usize {
        self.usage.writes
    }

    /// Stops counting the writes after the first `count`, because they change nothing.
    pub(super) const fn discount_writes_after(&mut self, count: usize) {
        self.usage.writes = count;
    }

    /// Makes the transaction wait for its group's commit, even if it has read only one key.
    pub(super) const fn depend_on_commit(&mut self) {
        self.usage.may_see_others = true;
    }

    /// Counts an access to a part. Returns the current time and the start of the transaction if it
    /// is time to check them.
    #[inline]
    pub(super) fn count_part_access(&mut self) -> Option<(Instant, Instant)> {
        // The transaction may see the pending writes of earlier ones, and needs the validation of
        // the head.
        self.depend_on_commit();

        self.part_accesses = self.part_accesses.wrapping_add(1);
        if !self.part_accesses.is_multiple_of(ACCESSES_PER_TIME_CHECK) {
            return None;
        }

        let now = Instant::now();
        Some((now, *self.started.get_or_insert(now)))
    }

    pub(super) const fn mark_as_removal(&mut self) {
        self.usage.only_removes = true;
    }

    pub(super) fn attach_receipt(
        &mut self,
        id: Option<ForwardId>,
        receipt: impl FnOnce() -> Receipt,
    ) {
        self.usage.receipt = match id {
            Some(id) if self.usage.writes > 0 => Some((id, receipt())),
            _ => None,
        };
    }

    pub(super) fn drop_attachments(&mut self) {
        self.usage.receipt = None;
        self.usage.audits.clear();
        self.usage.revision_receiver = None;
    }

    pub(super) fn report_revision_to(&mut self, revisions: &CommitRevisions) {
        self.usage.revision_receiver = Some(revisions.clone());
    }

    pub(super) fn audit_on_commit(&mut self, audit: DeletionAudit) {
        self.usage.audits.push(audit);
    }
}
