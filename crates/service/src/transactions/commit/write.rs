//! Writes the batch of a *bundle*, which is a list of transactions (*jobs*) that share one commit.
//!
//! A bundle that has waited for its locks has a *handover*, because another bundle is likely to
//! follow on the same keys. It marks its batch as having a successor. The store then postpones its
//! next commit and returns a *hold*, which the handover carries to the next bundle.

use std::{sync::Arc, time::Instant};

use foldhash::HashSet;
use kvstore_storage::{RejectionReason, SpaceClass};
use kvstore_types::{Applied, Key, WriteBatch};

use super::verdict::Verdict;
use crate::{
    ServiceError,
    admission::low_space::SpaceClaim,
    collections::{CheckedPages, CommittedPages},
    service::BatchWriteOutcome,
    transactions::{
        group::TransactionBundle,
        next_step::{AttemptOutcome, BundleKind},
        transaction::TransactionJob,
    },
};

impl TransactionBundle {
    pub(super) async fn write(
        &mut self,
        batch: WriteBatch,
        pages: CheckedPages,
    ) -> Result<Verdict, ServiceError> {
        let claim = self.space_claim(&batch);
        let batch = self.complete_batch(batch);

        let started = batch.has_successor().then(Instant::now);
        let result = self.service.write_ignoring_locks(&batch, claim).await;
        if let Some(started) = started
            && let Some(handover) = &mut self.handover
        {
            handover.hold = batch.take_hold();
            self.commit_time = started.elapsed();
        }

        match result {
            Ok(BatchWriteOutcome::Applied(applied)) => {
                self.record_commit(&batch, &applied, pages);
                Ok(Verdict::Accepted)
            }
            Ok(BatchWriteOutcome::ConditionFailed(failed)) => {
                let items = failed.iter().filter_map(|failed| batch.items().get(failed.index));
                let keys: HashSet<Key> = items.map(|item| item.key.clone()).collect();
                if keys.is_empty() {
                    return self.handle_write_error(ServiceError::unexpected_outcome());
                }
                Ok(Verdict::KeysChanged(keys))
            }
            // These outcomes name no failed condition, so the commit has no conflict to report.
            Ok(BatchWriteOutcome::Unchanged | BatchWriteOutcome::PatchConflict(_)) => {
                Ok(Verdict::Accepted)
            }
            Err(error) => self.handle_write_error(error),
        }
    }

    /// Returns the terms on which the batch may be written if disk space is low.
    fn space_claim(&self, batch: &WriteBatch) -> SpaceClaim {
        // On a nearly full disk, a batch can be accepted because of what it does, such as a pop.
        // That must not apply to unrelated writes, or a push would be accepted along with the pop.
        let is_divisible =
            self.kind != BundleKind::Single || self.jobs.iter().any(|job| job.spec.is_divisible);
        SpaceClaim { class: space_class(&self.jobs, batch), is_divisible }
    }

    /// Marks the batch if another bundle is likely to follow, and adds the *receipts*, which are
    /// copies of the replies to the jobs that other nodes have forwarded.
    fn complete_batch(&mut self, mut batch: WriteBatch) -> Arc<WriteBatch> {
        if let Some(handover) = &mut self.handover {
            batch = batch.with_successor(handover.hold.take());
        }

        let receipts = self.jobs.iter().filter_map(|job| job.usage.receipt.clone()).collect();
        Arc::new(batch.with_receipts(receipts).with_request_count(self.jobs.len()))
    }

    /// Tells the jobs of their commit, and keeps the pages of collections for the next bundle.
    fn record_commit(&mut self, batch: &Arc<WriteBatch>, applied: &Applied, pages: CheckedPages) {
        for audit in self.jobs.iter().flat_map(|job| &job.usage.audits) {
            audit.log_commit(batch, applied);
        }
        if let [job] = &*self.jobs
            && let Some(revisions) = &job.usage.revision_receiver
        {
            revisions.push(applied.revision);
        }

        if let Some(handover) = &mut self.handover {
            handover.pages = CommittedPages::new(pages, batch, applied).map(Arc::new);
        }
    }

    /// Fails only the forwarded jobs if this node is no longer the leader, so that their nodes repeat
    /// them. Any other error concerns the whole bundle.
    fn handle_write_error(&mut self, error: ServiceError) -> Result<Verdict, ServiceError> {
        let has_lost_leadership =
            error.is_unavailable() && error.reason() == Some(RejectionReason::NoLeader);
        if has_lost_leadership {
            let forwarded_jobs = self.jobs.iter_mut().filter(|job| job.usage.receipt.is_some());
            for job in forwarded_jobs {
                job.outcome = Some(AttemptOutcome::Failed(error.clone()));
            }
        }

        let has_failed_job = self.jobs.iter().any(|job| job.outcome.is_some());
        if has_failed_job { Ok(Verdict::SomeJobsFailed) } else { Err(error) }
    }
}

/// Returns the class to which every job that contributes to the batch is entitled. The class
/// decides whether the batch is accepted on a nearly full disk, where `Ordinary` writes stop first.
fn space_class(jobs: &[TransactionJob], batch: &WriteBatch) -> SpaceClass {
    let mut adding_jobs =
        jobs.iter().filter(|job| job.usage.writes > 0 && !job.usage.only_removes).peekable();

    if adding_jobs.peek().is_none() {
        SpaceClass::Removal
    } else if adding_jobs.all(|job| job.spec.caller.space_class(batch) == SpaceClass::Reserve) {
        SpaceClass::Reserve
    } else {
        SpaceClass::Ordinary
    }
}
