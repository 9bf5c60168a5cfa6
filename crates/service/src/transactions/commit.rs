//! The last step of an attempt: it writes the bundle's batch, or validates a batch that only reads.
//!
//! A *bundle* is a list of transactions (*jobs*) that share one batch, whose conditions require the
//! keys that were read to be unchanged. Unless the store fails, a commit has one of three outcomes:
//!
//! - `Committed`: The conditions held, or there was nothing to write or check.
//! - `Conflict`: A key has changed, so nothing was written.
//! - `Invalidated`: The batch is unusable for another reason, so the remaining jobs run again.
//!
//! A *read barrier* makes a cluster node's data current before a read. A bundle on busy keys may
//! skip it (`may_be_stale`), because a successful write validates the reads too. Such a bundle has
//! a *handover*, which is the state that it has received from the previous holder of its locks.
//!
//! A job *declares* the keys that it expects to use, and the bundle locks those keys before it
//! runs. A job that another node has forwarded has a *receipt*, a copy of its replies that is
//! logged with the batch.

use std::{sync::Arc, time::Instant};

use foldhash::{HashSet, HashSetExt};
use kvstore_storage::{RejectionReason, SpaceClass};
use kvstore_types::{Consistency, Key, Mutation, WriteBatch, limits::READ_KEYS_MAX};

use super::{
    attempt::declared_reads,
    bundle::{ReadSource, TransactionBundle},
    job::{ReadRequirement, TransactionJob},
    key_locks::LockRequest,
    next_step::{AttemptOutcome, BundleKind, JobMode},
    view::{PendingCommit, TransactionView},
};
use crate::{
    Caller, ServiceError,
    admission::low_space::SpaceClaim,
    collections::{CheckedPages, CommittedPages},
    service::BatchWriteOutcome,
};

impl TransactionBundle {
    pub(super) async fn commit(
        &mut self,
        changes: PendingCommit,
    ) -> Result<AttemptOutcome, ServiceError> {
        let PendingCommit { batch, torn, has_read_parts, may_be_stale, pages, .. } = changes;
        let is_read_only = batch.as_ref().is_none_or(only_checks);

        if is_read_only && may_be_stale {
            // Without a write, only a read barrier shows that this node is still the leader. The
            // next attempt waits for that barrier, because it has no handover.
            self.handover = None;
            return Ok(AttemptOutcome::Invalidated);
        }
        if !is_read_only {
            let has_all_locks = self.lock_undeclared_keys();
            if !has_all_locks {
                return Ok(AttemptOutcome::Invalidated);
            }
        }

        // `torn` holds the keys that changed while the jobs ran. Such a key is a conflict already,
        // so the store is not asked.
        let mut changed_keys = torn;
        if let Some(batch) = batch
            && changed_keys.is_empty()
        {
            // A read-only batch is validated by reading its keys again. If the store cannot read
            // them at one point in time, the batch is submitted like a write, which checks its
            // conditions.
            if is_read_only && let Some(view) = self.read_for_validation(&batch).await? {
                changed_keys.extend(view.failed_conditions(&batch));
                // After a conflict, the next attempt runs on the entries that were just read.
                self.source = ReadSource::Validation(view);
            } else {
                match self.write(batch, pages).await {
                    Ok(failed_keys) => changed_keys = failed_keys,
                    Err(error) => return self.outcome_of_failed_write(error),
                }
            }
        }
        if changed_keys.is_empty() {
            return Ok(AttemptOutcome::Committed);
        }

        self.count_conflicts(&changed_keys);
        // Parts are the hidden entries that hold the pages of a large collection. If the collection
        // is busy, they could change during every attempt, so the next attempt reads a snapshot.
        if is_read_only && has_read_parts {
            self.source = ReadSource::Snapshot;
        }
        Ok(AttemptOutcome::Conflict)
    }

    /// Locks the keys that jobs used without declaring them, and returns whether all were free. A
    /// job that committed without those locks could make their holder conflict repeatedly.
    fn lock_undeclared_keys(&mut self) -> bool {
        if self.jobs.iter().all(used_only_declared_keys) {
            return true;
        }

        let mut held: HashSet<Key> = self.keys.iter().cloned().collect();
        for job in &mut self.jobs {
            let missing: Vec<Key> =
                job.usage.keys.iter().filter(|key| !held.contains(*key)).cloned().collect();

            let is_locked =
                missing.is_empty() || self.service.transactions.locks.try_lock(&missing);
            if is_locked {
                held.extend(missing.iter().cloned());
                self.keys.extend(missing);
            } else {
                declare_used_keys(job);
                job.outcome = Some(AttemptOutcome::MissingLocks);
            }
        }

        // Only a job that could not get its locks has an outcome at this point.
        self.jobs.iter().all(|job| job.outcome.is_none())
    }

    /// Reads the keys of a read-only batch at one point in time, which validates the batch without
    /// a write. Returns `None` if the store cannot do that.
    async fn read_for_validation(
        &mut self,
        batch: &WriteBatch,
    ) -> Result<Option<Box<TransactionView>>, ServiceError> {
        let capabilities = self.service.store.capabilities();
        let declared = declared_reads(&self.jobs).into_iter().map(|(key, _)| key);
        let checked = batch.items().iter().map(|item| &item.key);
        let keys: HashSet<&Key> = declared.chain(checked).collect();
        if keys.len() > READ_KEYS_MAX || !capabilities.common_snapshot {
            return Ok(None);
        }

        // A store with a store-wide order is embedded or a cluster node, so it has its data
        // locally. The attempt has already waited for a read barrier, so that data is recent
        // enough.
        let is_local = capabilities.store_wide_order;
        let consistency = if is_local { Consistency::Stale } else { Consistency::Linearizable };
        let keys: Vec<Key> = keys.into_iter().cloned().collect();
        let result = self.service.store.read_many(&keys, consistency).await;
        let read = match result.map_err(ServiceError::from) {
            Ok(read) => read,
            Err(error) if error.is_too_large_to_read() || error.may_succeed_in_parts() => {
                return Ok(None);
            }
            Err(error) => return Err(error),
        };

        let mut view = Box::new(self.service.view(Caller::anonymous(), keys.len()));
        view.insert_all(&keys, read);
        // Each key occupies one slot of the view, and all of them come from the same snapshot.
        view.snapshot_slot_count = keys.len();
        // The read that has just finished tells the next attempt that it needs no further barrier.
        let has_read = true;
        view.allow_undeclared_reads(has_read);
        Ok(Some(view))
    }

    /// Writes the batch and returns the keys whose conditions failed.
    async fn write(
        &mut self,
        batch: WriteBatch,
        pages: CheckedPages,
    ) -> Result<HashSet<Key>, ServiceError> {
        let claim = self.space_claim(&batch);
        let batch = self.complete_batch(batch);

        // A batch has a *successor* if another bundle is likely to follow on the same keys. The
        // store then postpones its next commit and returns a *hold*, which stands for that delay.
        // This bundle passes the hold on to the bundles that get its locks next.
        let started = batch.has_successor().then(Instant::now);
        let outcome = self.service.write_ignoring_locks(&batch, claim).await;
        if let Some(started) = started
            && let Some(handover) = &mut self.handover
        {
            handover.hold = batch.take_hold();
            self.commit_time = started.elapsed();
        }

        match outcome? {
            BatchWriteOutcome::Applied(applied) => {
                for audit in self.jobs.iter().flat_map(|job| &job.usage.audits) {
                    audit.log_commit(&batch, &applied);
                }
                if let Some(handover) = &mut self.handover {
                    handover.pages = CommittedPages::new(pages, &batch, &applied).map(Arc::new);
                }
                Ok(HashSet::new())
            }
            BatchWriteOutcome::ConditionFailed(failed) => {
                let items = failed.iter().filter_map(|failed| batch.items().get(failed.index));
                let keys: HashSet<Key> = items.map(|item| item.key.clone()).collect();
                if keys.is_empty() { Err(ServiceError::unexpected_outcome()) } else { Ok(keys) }
            }
            // These outcomes name no failed condition, so the commit has no conflict to report.
            BatchWriteOutcome::Unchanged | BatchWriteOutcome::PatchConflict(_) => {
                Ok(HashSet::new())
            }
        }
    }

    /// Returns the terms on which the batch may be written if disk space is low.
    fn space_claim(&self, batch: &WriteBatch) -> SpaceClaim {
        // The contents of a batch that combines unrelated writes must not earn it an exception,
        // because a push would then be accepted along with a pop.
        let is_divisible =
            self.kind != BundleKind::Single || self.jobs.iter().any(|job| job.spec.is_divisible);
        SpaceClaim { class: space_class(&self.jobs, batch), is_divisible }
    }

    /// Adds the receipts of forwarded jobs, and tells the store if another bundle is likely to follow.
    fn complete_batch(&mut self, mut batch: WriteBatch) -> Arc<WriteBatch> {
        if let Some(handover) = &mut self.handover {
            batch = batch.with_successor(handover.hold.take());
        }

        let receipts = self.jobs.iter().filter_map(|job| job.usage.receipt.clone()).collect();
        Arc::new(batch.with_receipts(receipts).with_request_count(self.jobs.len()))
    }

    /// Fails only the jobs of other nodes if this node may no longer commit them, so that those
    /// nodes repeat them. Any other error concerns the whole bundle.
    fn outcome_of_failed_write(
        &mut self,
        error: ServiceError,
    ) -> Result<AttemptOutcome, ServiceError> {
        // A job has a receipt if it was forwarded by another node.
        let has_lost_leadership =
            error.is_unavailable() && error.reason() == Some(RejectionReason::NoLeader);
        if has_lost_leadership {
            for job in self.jobs.iter_mut().filter(|job| job.usage.receipt.is_some()) {
                job.outcome = Some(AttemptOutcome::Failed(error.clone()));
            }
        }

        if self.jobs.iter().any(|job| job.outcome.is_some()) {
            Ok(AttemptOutcome::Invalidated)
        } else {
            Err(error)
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

fn used_only_declared_keys(job: &TransactionJob) -> bool {
    // A *quick* job is known to be short and may not use undeclared keys, so it needs no check.
    job.state.mode == JobMode::Quick || job.keys().eq(&job.usage.keys)
}

/// Makes the job wait for the locks of all keys that its latest attempt used.
fn declare_used_keys(job: &mut TransactionJob) {
    let declared: HashSet<Key> = job.keys().cloned().collect();
    let undeclared = job.usage.keys.iter().filter(|key| !declared.contains(*key));
    job.spec.keys.extend(undeclared.map(|key| (key.clone(), ReadRequirement::Nothing)));
}

/// Returns the class to which every job that contributes to the batch is entitled. The class
/// decides whether the batch is accepted on a nearly full disk, where `Ordinary` writes stop first.
fn space_class(jobs: &[TransactionJob], batch: &WriteBatch) -> SpaceClass {
    let mut adding =
        jobs.iter().filter(|job| job.usage.writes > 0 && !job.usage.only_removes).peekable();

    if adding.peek().is_none() {
        SpaceClass::Removal
    } else if adding.all(|job| job.spec.caller.space_class(batch) == SpaceClass::Reserve) {
        SpaceClass::Reserve
    } else {
        SpaceClass::Ordinary
    }
}
