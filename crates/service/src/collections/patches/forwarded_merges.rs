//! Computes the followers' merges into paged hashes on the leader. A follower would have to hold the
//! leader's locks while it waits for its own disk, which would stall the leader's clients.

use std::sync::Arc;

use kvstore_storage::ForwardedMerge;
use kvstore_types::Outcome;
use tokio_util::sync::CancellationToken;

use crate::{Service, scheduler::writes::BatchWriteOutcome};

impl Service {
    /// Handles each merge in a separate task, until `shutdown` is canceled.
    pub(crate) async fn serve_merges(&self, shutdown: &CancellationToken) {
        let Some(cluster) = self.store.cluster() else { return };
        let mut merges = cluster.forwarded_merges();
        while let Some(Some(merge)) = shutdown.run_until_cancelled(merges.recv()).await {
            tokio::spawn(self.clone().respond_to_merge(merge));
        }
    }

    async fn respond_to_merge(self, merge: ForwardedMerge) {
        let ForwardedMerge { batch, class, conflicts, response } = merge;
        let rejected = BatchWriteOutcome::PatchConflict(conflicts);

        let outcome = match self.finish_merges(&Arc::new(batch), class, rejected).await {
            Ok(BatchWriteOutcome::Applied(applied)) => Some(Outcome::Applied(applied)),
            Ok(BatchWriteOutcome::Unchanged) => Some(Outcome::Unchanged),
            Ok(BatchWriteOutcome::ConditionFailed(failed)) => {
                Some(Outcome::ConditionFailed(failed))
            }
            Ok(BatchWriteOutcome::PatchConflict(failed)) => Some(Outcome::PatchFailed(failed)),
            // The follower's log will show whether the merge was applied.
            Err(error) if error.is_outcome_unknown() => return,
            // The follower tries it too, and reports its own error.
            Err(_) => None,
        };
        let _ = response.send(outcome);
    }
}
