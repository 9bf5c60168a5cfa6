//! Decides when a bundle of transactions (*jobs*) on a follower borrows the leader's key locks.

use super::LeaderLocks;
use crate::transactions::{group::TransactionBundle, key_locks::LockRequest};

impl TransactionBundle {
    /// Returns whether this node is a follower on which a job's write has conflicted. A bundle's
    /// locks only exclude the jobs of this node, so the leader's clients could cause a conflict in
    /// every attempt unless the leader locks the keys too.
    pub(in crate::transactions) fn needs_leader_locks(&self) -> bool {
        self.jobs.iter().any(|job| job.state.conflicts > 0 && job.state.has_written)
            && self.service.is_follower()
    }

    /// Makes sure that the leader has locked the keys of the previous attempt for this bundle.
    pub(in crate::transactions) async fn lock_on_leader(
        &mut self,
        locks: &mut Option<Box<LeaderLocks>>,
    ) {
        let used = self.jobs.iter().flat_map(|job| job.keys().chain(&job.usage.keys));
        let keys = used.cloned().collect();
        if locks.as_ref().is_some_and(|locks| locks.cover(&keys)) {
            return;
        }

        // Release the old locks first, because the new request would wait for them.
        *locks = None;
        *locks = Some(Box::new(LeaderLocks::acquire(&self.service.store, keys).await));
    }
}
