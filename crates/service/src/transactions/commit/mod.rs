//! The last step of an attempt: it writes the bundle's batch, or validates a batch that only reads.
//!
//! A *bundle* is a list of transactions (*jobs*) that share one batch, whose conditions require the
//! keys that were read to be unchanged. Unless the store fails, a commit has one of three outcomes:
//!
//! - `Committed`: The conditions held, or there was nothing to write or check.
//! - `Conflict`: A key has changed, so nothing was written.
//! - `Invalidated`: The batch is unusable for another reason, so the remaining jobs run again.

mod fences;
mod read_only;
mod undeclared_keys;
mod verdict;
mod write;

use foldhash::HashSet;
use kvstore_storage::RejectionReason;
use kvstore_types::{Key, Mutation, WriteBatch};

use self::verdict::Verdict;
use super::{
    group::{ReadSource, TransactionBundle},
    next_step::AttemptOutcome,
    view::PendingCommit,
};
use crate::ServiceError;

impl TransactionBundle {
    pub(super) async fn commit(
        &mut self,
        changes: PendingCommit,
    ) -> Result<AttemptOutcome, ServiceError> {
        let PendingCommit { batch, torn, has_read_on_demand, may_be_stale, pages, .. } = changes;
        let batch = batch
            .map_err(|_| RejectionReason::StoreFailed.caused_by("the commit has too many items"))?;
        let is_read_only = batch.as_ref().is_none_or(only_checks);

        if is_read_only && may_be_stale {
            // The bundle has skipped its linearizable read, and has no write that would show that
            // this node is still the leader. Without a handover, the next attempt makes that read.
            self.handover = None;
            return Ok(AttemptOutcome::Invalidated);
        }
        if !is_read_only && !self.try_lock_undeclared_keys() {
            return Ok(AttemptOutcome::Invalidated);
        }

        let verdict = match batch {
            // These keys have changed while the jobs ran, so the store need not be asked.
            _ if !torn.is_empty() => Verdict::KeysChanged(torn),
            None => Verdict::Accepted,
            Some(batch) if is_read_only => self.validate_reads(batch, pages).await?,
            Some(batch) if self.only_fences() && !may_be_stale => {
                Box::pin(self.fence_or_validate(batch, pages)).await?
            }
            Some(batch) => self.write(batch, pages).await?,
        };

        match verdict {
            Verdict::Accepted => Ok(AttemptOutcome::Committed),
            Verdict::SomeJobsFailed => Ok(AttemptOutcome::Invalidated),
            Verdict::KeysChanged(keys) => {
                self.count_conflicts(&keys);
                // A busy collection, or one of many keys, could change during every attempt.
                if is_read_only && has_read_on_demand {
                    self.source = ReadSource::Snapshot;
                }
                Ok(AttemptOutcome::Conflict)
            }
        }
    }

    /// Counts a conflict for each job that has read anything and used one of the changed keys.
    fn count_conflicts(&mut self, changed_keys: &HashSet<Key>) {
        for job in &mut self.jobs {
            if job.usage.has_read && job.usage.keys.iter().any(|key| changed_keys.contains(key)) {
                job.state.conflicts += 1;
            }
        }
    }
}

fn only_checks(batch: &WriteBatch) -> bool {
    batch.items().iter().all(|item| item.mutation == Mutation::Check)
}
