//! What remains of a view after the transactions (*jobs*) of a bundle have run on it.

use foldhash::HashSet;
use kvstore_types::{BatchError, Key, WriteBatch};

use crate::collections::CheckedPages;

/// The changes that the jobs of a bundle have made to their view.
pub(in crate::transactions) struct PendingCommit {
    /// `None` if there is nothing to commit or validate. This fails if there are too many items.
    pub(in crate::transactions) batch: Result<Option<WriteBatch>, BatchError>,
    /// The keys that changed while the jobs ran.
    pub(in crate::transactions) torn: HashSet<Key>,
    /// Whether the jobs have read the hidden entries of a large collection, or many undeclared keys.
    pub(in crate::transactions) has_read_on_demand: bool,
    /// Whether the reads were not linearizable, so that only a write can validate them.
    pub(in crate::transactions) may_be_stale: bool,
    /// Whether a job must not share this commit with other jobs.
    pub(in crate::transactions) needs_own_commit: bool,
    /// The pages that are worth passing on to the next bundle.
    pub(in crate::transactions) pages: CheckedPages,
}
