//! The result of checking a batch's conditions, by writing the batch or by reading its keys again.

use foldhash::HashSet;
use kvstore_types::Key;

pub(super) enum Verdict {
    /// The conditions held, and any writes are durable.
    Accepted,
    /// These keys have changed since they were read, so nothing was written.
    KeysChanged(HashSet<Key>),
    /// Nothing was written, and some jobs have failed. The other jobs must run again.
    SomeJobsFailed,
}
