//! What one transaction (*job*) has done on a view that it shares with the other jobs of its
//! bundle.

use kvstore_types::{ForwardId, Key, Receipt};
use smallvec::SmallVec;

use crate::{CommitRevisions, DeletionAudit};

/// The keys that one job has used, not counting messages and parts.
#[derive(Default)]
pub(in crate::transactions) struct KeyUsage {
    pub(in crate::transactions) keys: SmallVec<[Key; 2]>,
    /// Whether the job read any key. A job that only overwrites keys cannot conflict.
    pub(in crate::transactions) has_read: bool,
    /// The number of writes, including those that were rolled back.
    pub(in crate::transactions) writes: usize,
    /// Whether all of the job's writes are deletes, pops or trims.
    pub(in crate::transactions) only_removes: bool,
    /// Set if the job has written on behalf of another node.
    pub(in crate::transactions) receipt: Option<(ForwardId, Receipt)>,
    /// The bulk deletes to log if the job commits.
    pub(in crate::transactions) audits: Vec<DeletionAudit>,
    /// Receives the revision if the job commits alone.
    pub(in crate::transactions) revision_receiver: Option<CommitRevisions>,
    /// Whether the job may have seen the pending writes of an earlier job in its bundle.
    pub(super) may_see_others: bool,
}
