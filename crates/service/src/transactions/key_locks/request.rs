//! What the key locks need to know about a job, which is one transaction.

use kvstore_types::Key;

use crate::transactions::next_step::JobMode;

/// A job that can wait for key locks.
pub(in crate::transactions) trait LockRequest {
    /// Returns the job's ID from `KeyLocks::next_id`, which determines its position in the queue.
    fn id(&self) -> u64;
    fn keys(&self) -> impl Iterator<Item = &Key>;
    fn mode(&self) -> JobMode;
}
