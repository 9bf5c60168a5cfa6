//! Writes a commit group optimistically by reading a snapshot, building a plan and committing it.
//! The group is retried if another node changes a row that it depends on. If conflicts persist or
//! the database rejects the group, its batches are written individually. Every batch receives
//! exactly one result.
//!
//! Each attempt reads a new snapshot. For a group of several batches, the retries escalate as
//! follows:
//!
//! 1. The whole group gets `DATABASE_ATTEMPTS_MAX` attempts without locks.
//! 2. Each batch then gets as many attempts on its own, still without locks.
//! 3. The batch then locks its rows before it reads them, until it has made
//!    `DATABASE_SINGLE_BATCH_ATTEMPTS_MAX` attempts on its own.
//!
//! A successful attempt can defer some batches (`plan/mod.rs`), which then form a new group. The
//! first batch of a group is never deferred, so each new group is smaller.

use std::sync::Arc;

use kvstore_storage::{CacheWriteGuard, RejectionReason, StoreError, long_work};
use kvstore_types::{Outcome, WriteBatch};
use tokio::sync::oneshot;

use super::{
    commit::Committer,
    key_locks::{HeldLocks, KeyLocks},
    plan::{BatchDecision, CommitPlan},
    records::WriteRouting,
    snapshot::{LockMode, SnapshotReader},
};
use crate::{
    boot_instant::BootInstant,
    database::{
        config::PostgresConfig,
        errors::query::AttemptFailure,
        limits::{DATABASE_ATTEMPTS_MAX, DATABASE_SINGLE_BATCH_ATTEMPTS_MAX},
        pool::{
            ConnectionPool,
            pooled_connection::{PooledConnection, roll_back},
        },
        revisions::RevisionSequence,
        store_clock::PostgresStoreClock,
    },
};

pub(super) type BatchResult = Result<Outcome, StoreError>;

/// What the caller of a batch learns from its commit group.
pub(super) enum BatchReply {
    Finished(BatchResult),
    /// Nothing was written, because another node has locked some of the batch's keys. The caller gets
    /// its guard back, and queues the batch again once those locks are released.
    Locked {
        locks: HeldLocks,
        guard: Option<Box<dyn CacheWriteGuard>>,
    },
}

/// A batch in a commit group, with the channel for its result.
pub(super) struct GroupedBatch {
    pub(super) batch: Arc<WriteBatch>,
    pub(super) reply: oneshot::Sender<BatchReply>,
    /// The batch must not be written after this time, because by then its caller and the other
    /// nodes may assume that it can no longer take effect.
    pub(super) deadline: BootInstant,
    /// The guard that keeps the cache consistent during the write, if there is a cache.
    pub(super) guard: Option<Box<dyn CacheWriteGuard>>,
    /// A batch waits for key locks only once, so that later locks cannot starve it.
    pub(super) has_waited_for_locks: bool,
}

impl GroupedBatch {
    /// Returns whether the caller has stopped waiting or the deadline has passed.
    pub(super) fn is_abandoned(&self) -> bool {
        self.reply.is_closed() || self.deadline < BootInstant::now()
    }

    /// Returns whether the cache guard, if there is one, is still valid on this server incarnation.
    pub(super) fn is_guard_valid(&self, server: u64) -> bool {
        self.guard.as_ref().is_none_or(|guard| guard.is_valid_for(server))
    }

    /// Returns whether the batch may still be written to this server incarnation.
    fn is_writable(&self, server: u64) -> bool {
        !self.is_abandoned() && self.is_guard_valid(server)
    }

    /// Sends the result to the caller. The cache guard is notified separately, because the caller
    /// may have stopped waiting.
    pub(super) fn complete(self, result: BatchResult) {
        if let Some(guard) = self.guard {
            guard.conclude(&result);
        }
        let _ = self.reply.send(BatchReply::Finished(result));
    }

    fn return_to_caller(self, locks: HeldLocks) {
        // The caller will not write again soon, so other batches must not wait for it.
        drop(self.batch.take_hold());
        let _ = self.reply.send(BatchReply::Locked { locks, guard: self.guard });
    }
}

/// Writes commit groups. All groups in flight share it.
pub(crate) struct GroupWriter {
    pool: Arc<ConnectionPool>,
    revisions: Arc<RevisionSequence>,
    key_locks: Arc<KeyLocks>,
    routing: Option<Arc<dyn WriteRouting>>,
    snapshot_reader: SnapshotReader,
    committer: Committer,
}

impl GroupWriter {
    pub(crate) fn new(
        pool: &Arc<ConnectionPool>,
        clock: &Arc<PostgresStoreClock>,
        revisions: &Arc<RevisionSequence>,
        key_locks: &Arc<KeyLocks>,
        routing: Option<Arc<dyn WriteRouting>>,
        config: &PostgresConfig,
    ) -> Self {
        Self {
            pool: Arc::clone(pool),
            revisions: Arc::clone(revisions),
            key_locks: Arc::clone(key_locks),
            routing: routing.clone(),
            snapshot_reader: SnapshotReader::new(pool, clock, revisions, routing, config),
            committer: Committer::new(pool, clock),
        }
    }

    pub(super) async fn write(&self, group: Vec<GroupedBatch>) {
        let mut remaining = group;
        while !remaining.is_empty() {
            remaining = self.write_or_defer(remaining).await;
        }
    }

    /// Writes a group and returns the batches that were deferred. At least the first batch
    /// completes.
    async fn write_or_defer(&self, mut group: Vec<GroupedBatch>) -> Vec<GroupedBatch> {
        let is_single = group.len() == 1;
        let attempts_max =
            if is_single { DATABASE_SINGLE_BATCH_ATTEMPTS_MAX } else { DATABASE_ATTEMPTS_MAX };

        match self.attempt_repeatedly(&mut group, attempts_max).await {
            GroupOutcome::Committed(decisions) => return deliver_outcomes(group, decisions),
            GroupOutcome::NoBatchLeft => {}
            GroupOutcome::Failed(error) => fail_all(group, &error),
            GroupOutcome::GaveUp(error) if is_single => fail_all(group, &error),
            GroupOutcome::GaveUp(_) => {
                for pending in group {
                    Box::pin(self.write(vec![pending])).await;
                }
            }
        }
        Vec::new()
    }

    async fn attempt_repeatedly(
        &self,
        group: &mut Vec<GroupedBatch>,
        attempts_max: u32,
    ) -> GroupOutcome {
        let mut failed_attempts = 0;
        loop {
            *group = self.still_writable(std::mem::take(group));
            if group.is_empty() {
                return GroupOutcome::NoBatchLeft;
            }

            let error = match self.attempt(group, lock_mode(failed_attempts)).await {
                Ok(decisions) => return GroupOutcome::Committed(decisions),
                Err(AttemptFailure::Final(error)) => return GroupOutcome::Failed(error),
                Err(AttemptFailure::Retryable(error)) => error,
                // After a restart of a Citus worker, the first statement on each connection fails.
                Err(AttemptFailure::BatchSpecific(error))
                    if failed_attempts == 0 && is_unavailable(&error) =>
                {
                    error
                }
                Err(AttemptFailure::BatchSpecific(error)) => return GroupOutcome::GaveUp(error),
            };

            failed_attempts += 1;
            if failed_attempts == attempts_max {
                return GroupOutcome::GaveUp(error);
            }
        }
    }

    /// Returns the batches that may still be written, and fails the others as not applied. A write
    /// must not take effect long after its caller received an unknown outcome, because the caller
    /// may have read the key and moved on.
    fn still_writable(&self, group: Vec<GroupedBatch>) -> Vec<GroupedBatch> {
        let server = self.pool.server();
        let (still_writable, unwritable): (Vec<_>, Vec<_>) =
            group.into_iter().partition(|pending| pending.is_writable(server));
        let (abandoned, with_invalid_guard): (Vec<_>, Vec<_>) =
            unwritable.into_iter().partition(GroupedBatch::is_abandoned);

        fail_all(abandoned, &too_late());
        fail_all(
            with_invalid_guard,
            &RejectionReason::DatabaseUnavailable.caused_by(
                "the database was restarted or failed over before the write was performed",
            ),
        );

        still_writable
    }

    /// Makes one attempt to write a group. Returns the decision for each batch that is
    /// still in the group.
    async fn attempt(
        &self,
        group: &mut Vec<GroupedBatch>,
        lock_mode: LockMode,
    ) -> Result<Vec<BatchDecision>, AttemptFailure> {
        let lease = self.routing.as_ref().map_or(Ok(None), |routing| routing.lease());
        let lease = lease.map_err(AttemptFailure::Final)?;
        let (mut pooled, snapshot) =
            self.snapshot_reader.read(&batches_of(group), lock_mode).await?;
        if snapshot.has_key_locks {
            Box::pin(self.return_locked_batches(&mut pooled, group)).await?;
        }

        // Reading the snapshot took time and may have reached a new server. The next attempt drops
        // the batches that may no longer be written.
        if !group.iter().all(|pending| pending.is_writable(snapshot.server)) {
            if pooled.in_transaction() {
                roll_back(pooled).await;
            }
            return Err(AttemptFailure::Retryable(too_late()));
        }

        let batches = batches_of(group);
        let item_count: usize = batches.iter().map(|batch| batch.items().len()).sum();
        let is_long = item_count >= long_work::ITEMS_MIN;
        let plan =
            long_work::run(|| is_long, async { CommitPlan::new(batches.into_iter(), &snapshot) })
                .await;

        if !plan.is_empty() {
            // From here on, the cache must assume that the writes may take effect.
            for guard in group.iter().filter_map(|pending| pending.guard.as_ref()) {
                guard.begin();
            }
            self.committer.commit(pooled, &plan, &snapshot, lease.as_deref()).await?;
        } else if pooled.in_transaction() {
            roll_back(pooled).await;
        }

        if let Some(applied) = plan.highest_revision {
            self.revisions.record_applied(applied);
        }
        Ok(plan.outcomes)
    }

    /// Removes the batches whose keys another node has locked. They wait outside the queue, so that
    /// they hold up neither the rest of their group nor later groups.
    async fn return_locked_batches(
        &self,
        pooled: &mut PooledConnection,
        group: &mut Vec<GroupedBatch>,
    ) -> Result<(), AttemptFailure> {
        if !group.iter().any(|pending| self.may_wait_for_locks(pending)) {
            return Ok(());
        }

        let held = HeldLocks::query(pooled).await?;
        for pending in std::mem::take(group) {
            match held.on_keys_of(&pending.batch) {
                Some(locks) if self.may_wait_for_locks(&pending) => pending.return_to_caller(locks),
                _ => group.push(pending),
            }
        }
        Ok(())
    }

    fn may_wait_for_locks(&self, pending: &GroupedBatch) -> bool {
        !pending.has_waited_for_locks && !self.key_locks.is_holder(&pending.batch)
    }
}

fn batches_of(group: &[GroupedBatch]) -> Vec<&WriteBatch> {
    group.iter().map(|pending| &*pending.batch).collect()
}

enum GroupOutcome {
    Committed(Vec<BatchDecision>),
    /// Every batch was abandoned or lost its cache guard, and has received an error.
    NoBatchLeft,
    /// No batch may be tried again.
    Failed(StoreError),
    /// Nothing was applied, but the batches may succeed individually.
    GaveUp(StoreError),
}

fn is_unavailable(error: &StoreError) -> bool {
    error.rejection_reason() == Some(RejectionReason::DatabaseUnavailable)
}

fn too_late() -> StoreError {
    RejectionReason::DatabaseBusy.into()
}

/// Chooses row locks for a batch that has conflicted several times. Without them, it could lose
/// forever to a node with a shorter round-trip time.
const fn lock_mode(failed_attempts: u32) -> LockMode {
    if failed_attempts >= DATABASE_ATTEMPTS_MAX { LockMode::Rows } else { LockMode::Optimistic }
}

/// Completes the batches that have an outcome, and returns the deferred ones.
fn deliver_outcomes(group: Vec<GroupedBatch>, decisions: Vec<BatchDecision>) -> Vec<GroupedBatch> {
    let mut deferred = Vec::new();
    for (pending, decision) in group.into_iter().zip(decisions) {
        match decision {
            BatchDecision::Decided(outcome) => pending.complete(Ok(outcome)),
            BatchDecision::Deferred => deferred.push(pending),
        }
    }
    deferred
}

fn fail_all(group: Vec<GroupedBatch>, error: &StoreError) {
    for pending in group {
        pending.complete(Err(error.clone()));
    }
}
