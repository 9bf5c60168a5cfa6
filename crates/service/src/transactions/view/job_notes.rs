//! What a running transaction tells its view about its writes, for use by the commit.

use kvstore_types::{ForwardId, Receipt};

use super::TransactionView;
use crate::{CommitRevisions, DeletionAudit};

impl TransactionView {
    /// Returns a number that increases whenever the transaction writes.
    #[must_use]
    pub const fn write_count(&self) -> usize {
        self.usage.writes
    }

    /// Declares that all of the transaction's writes are deletes, pops or trims, which a full disk
    /// does not stop. The batch does not show this, because a pop stores the pages that it changes.
    pub const fn mark_as_removal(&mut self) {
        self.usage.only_removes = true;
    }

    /// Attaches the response of a forwarded request to the transaction's writes, if it has any.
    /// This must be the last step of a transaction that succeeds.
    pub fn attach_receipt(&mut self, id: Option<ForwardId>, receipt: impl FnOnce() -> Receipt) {
        self.usage.receipt = match id {
            Some(id) if self.usage.writes > 0 => Some((id, receipt())),
            _ => None,
        };
    }

    /// Adds the commit's revision to a list, unless other transactions share that revision.
    pub fn report_revision_to(&mut self, revisions: &CommitRevisions) {
        self.usage.revision_receiver = Some(revisions.clone());
    }

    /// Logs a bulk delete after the commit, because only then is its revision known.
    pub fn audit_on_commit(&mut self, audit: DeletionAudit) {
        // An undo reverses the whole commit, so other transactions must not share it.
        self.needs_own_commit = true;
        self.usage.audits.push(audit);
    }
}
