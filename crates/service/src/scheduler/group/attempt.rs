//! One *attempt* of a group: it reads the declared keys into a view, executes the transactions on
//! that view, and commits one batch. The result is one outcome for the group. A transaction that
//! gets its own outcome while it executes takes its next step before the commit.

use std::{sync::Arc, time::Instant};

use foldhash::HashSet;
use kvstore_storage::RejectionReason;
use kvstore_structures::{
    Caller, CheckedPages, EarlierReads, PendingCommit, ReadBarrier, ServiceError, TransactionView,
    read_concurrently,
};
use kvstore_types::{Applied, Consistency, Key, Mutation, WriteBatch};
use tokio::runtime::Handle;

use super::{
    TransactionGroup,
    declared_keys::{declared_keys, declared_reads, keys_read_in_full},
    grouping::delays_smaller_transaction,
    guessing::{allow_guesses, verify_guesses},
    handover::Handover,
    pipeline_reads::read_limited,
};
use crate::{
    admission::{cache::DelayedWrite, large_reads::classify_read_error},
    scheduler::{
        key_locks::LockRequest,
        spec::ReadRequirement,
        threads::{ThreadPermit, ThreadPool, ThreadPools},
        transaction::{AttemptOutcome, BoxedTransaction, GroupKind, SchedulingMode},
        writes::BatchWriteOutcome,
    },
};

/// Where the next attempt gets its entries.
#[derive(Default)]
pub(super) enum ReadSource {
    #[default]
    Store,
    /// The entries against which a read-only attempt was validated. They cannot conflict again.
    Validation(Box<TransactionView>),
    /// The entries that a run on wrong guesses has read.
    DiscardedRun(Box<EarlierReads>),
    /// A snapshot, because another node can change a collection faster than this one reads it.
    Snapshot,
}

/// The result of checking a batch's conditions, by writing it or by reading its keys again.
pub(super) enum Verdict {
    /// The conditions held, and any writes are durable.
    Accepted,
    /// These keys have changed since they were read, so nothing was written.
    KeysChanged(HashSet<Key>),
    /// Nothing was written, and the transactions that have not failed must run again.
    MustRunAgain,
    /// The batch was not submitted, because it must wait for the cache.
    Delayed(DelayedWrite),
}

impl TransactionGroup {
    /// Returns the outcome for the transactions that have no separate outcome.
    pub(super) async fn attempt(&mut self) -> Result<AttemptOutcome, ServiceError> {
        let Some(deadline) = self.latest_deadline() else {
            return Ok(AttemptOutcome::Overdue);
        };

        let mut snapshot_thread = self.thread_for_snapshot(deadline).await?;
        let mut view = self.read().await?;
        view.advance_time(self.earliest_time);
        if !view.has_snapshot() {
            // Release the thread, because the transactions may not need one without a snapshot.
            snapshot_thread = None;
        }

        // The batch can contain values that were read, and it outlives the view.
        let mut memory = view.take_reservations();
        self.prepare_for_paged_collections(&mut view);
        let guessing_since = allow_guesses(&mut view, &self.transactions);

        let mut changes =
            match choose_pool(&self.scheduler.state.threads, &view, &self.transactions) {
                None => execute_all(view, &mut self.transactions),
                // A combined group joins transactions that share no keys. A transaction must not
                // wait for a thread that only unrelated transactions need, so the group has to be
                // split.
                Some(_) if self.kind == GroupKind::Combined => {
                    return Ok(AttemptOutcome::CannotShare);
                }
                Some(pool) => {
                    let thread = match snapshot_thread {
                        Some(thread) => thread,
                        None => pool.acquire(deadline.into()).await?,
                    };
                    self.execute_on_thread(thread, view).await?
                }
            };

        self.earliest_time = self.earliest_time.max(changes.later_write);
        if let Some(run) = changes.guessed_run.take() {
            let started = guessing_since.unwrap_or_else(Instant::now);
            let verification =
                verify_guesses(&self.scheduler, run, started, &mut self.transactions, &mut memory);
            if let Some(source) = Box::pin(verification).await {
                self.source = source;
                return Ok(AttemptOutcome::Invalidated);
            }
        }

        // An outcome normally applies to the whole group, but running the transactions can give a
        // transaction its own outcome. Such transactions take their next step now, before the
        // commit.
        self.take_steps_for_own_outcomes();
        if self.transactions.is_empty() {
            // No transaction is left to receive this outcome, and nothing has been written.
            return Ok(AttemptOutcome::Committed);
        }
        if self.must_separate(&changes) {
            return Ok(AttemptOutcome::CannotShare);
        }

        self.commit(changes).await
    }

    /// Returns the latest deadline of any transaction, or `None` if all transactions are overdue.
    fn latest_deadline(&mut self) -> Option<Instant> {
        let now = Instant::now();
        let limits = self.scheduler.views.time_limits;
        let latest = self
            .transactions
            .iter_mut()
            .map(|transaction| transaction.deadline(now, limits))
            .max()?;
        (now <= latest).then_some(latest)
    }

    /// Acquires a thread in advance if this attempt will read a snapshot. A database ends an idle
    /// snapshot, so a snapshot must not wait for its thread.
    async fn thread_for_snapshot(
        &mut self,
        deadline: Instant,
    ) -> Result<Option<ThreadPermit>, ServiceError> {
        if !matches!(self.source, ReadSource::Snapshot) {
            return Ok(None);
        }

        let pool = &self.scheduler.state.threads.blocking;
        Ok(Some(pool.acquire(deadline.into()).await?))
    }

    /// Returns a view that contains the declared keys.
    async fn read(&mut self) -> Result<Box<TransactionView>, ServiceError> {
        match std::mem::take(&mut self.source) {
            ReadSource::Store => {}
            // The previous attempt only read, and its validation has already loaded the keys.
            ReadSource::Validation(view) => return Ok(view),
            ReadSource::DiscardedRun(reads) => {
                let keys = declared_reads(&self.transactions);
                let mut view = Box::new(self.scheduler.views.view(Caller::anonymous(), keys.len()));
                view.resume(*reads, keys.into_iter().map(|(key, _)| key));
                return Ok(view);
            }
            ReadSource::Snapshot => {
                let reads = declared_reads(&self.transactions);
                let keys: Vec<Key> = reads.iter().map(|(key, _)| (*key).clone()).collect();
                let snapshot =
                    Box::pin(self.scheduler.views.snapshot_view(Caller::anonymous(), &keys))
                        .await?;
                if let Some(view) = snapshot {
                    return Ok(view);
                }
                // The store has no snapshots, so the keys are read as usual.
            }
        }

        self.read_from_store().await
    }

    /// Reads each key separately. They need no common snapshot, because the commit validates them.
    async fn read_from_store(&mut self) -> Result<Box<TransactionView>, ServiceError> {
        let scheduler = &self.scheduler;
        let keys = declared_reads(&self.transactions);

        // The view needs no permissions yet, because each transaction sets its own caller.
        let mut view = Box::new(scheduler.views.view(Caller::anonymous(), keys.len()));

        // In a cluster, a linearizable read waits until this node has caught up. If the store is
        // waiting for this group's batch, that would delay the store too. A stale read is safe,
        // because the commit validates the reads.
        let is_store_waiting = self.handover.as_ref().is_some_and(Handover::is_store_waiting);
        let mut consistency = Consistency::Linearizable;
        if scheduler.views.store.cluster().is_some() && is_store_waiting {
            view.mark_as_possibly_stale();
            consistency = Consistency::Stale;
        }

        let store = &*scheduler.views.store;
        let insert = |key: &Key, entry| view.insert(key, entry);
        // A pipeline consists of independent operations, so its caller can split it. Its read
        // therefore fails before the values can use up the memory budget.
        let result = if self.transactions.iter().any(|transaction| transaction.spec().is_pipeline) {
            Box::pin(read_limited(store, &keys, consistency, insert)).await
        } else {
            read_concurrently(store, &keys, consistency, insert).await.map(|()| Vec::new())
        };

        match result {
            Ok(reservations) => {
                for reservation in reservations {
                    view.keep_reservation(reservation);
                }
                view.allow_undeclared_reads(ReadBarrier::after_reading(keys.len()));
                Ok(view)
            }
            Err(error) => {
                // Release the values that were read, because memory may be short.
                drop(view);
                let keys = keys_read_in_full(keys);
                Err(classify_read_error(&scheduler.views, error.into(), &keys).await)
            }
        }
    }

    /// Gives the view the pages of the previous commit. The transactions on paged collections move
    /// to a slower mode, because their work is not known in advance.
    fn prepare_for_paged_collections(&mut self, view: &mut TransactionView) {
        if let Some(pages) = self.handover.as_ref().and_then(Handover::pages) {
            view.adopt_pages(pages);
        }
        if !view.has_paged_heads() {
            return;
        }

        // Only a thread may wait for the pages of a remote store. With a local store, `Trial` first
        // tries the async worker under a time limit.
        let mode =
            if view.reads_locally() { SchedulingMode::Trial } else { SchedulingMode::Thread };
        for transaction in &mut self.transactions {
            if transaction.mode() < mode && transaction.keys().any(|key| view.is_paged_head(key)) {
                transaction.slow_down_to(mode);
            }
        }
    }

    async fn execute_on_thread(
        &mut self,
        thread: ThreadPermit,
        mut view: Box<TransactionView>,
    ) -> Result<PendingCommit, ServiceError> {
        let mut transactions = std::mem::take(&mut self.transactions);
        view.set_runtime(Some(Handle::current()));

        let running = thread.run(move || {
            let changes = execute_all(view, &mut transactions);
            (changes, transactions)
        });
        let (changes, transactions) = running.await?;

        self.transactions = transactions;
        Ok(changes)
    }

    /// Returns whether the transactions must not commit these changes together.
    fn must_separate(&self, changes: &PendingCommit) -> bool {
        if self.kind == GroupKind::Single {
            return false;
        }
        if changes.needs_own_commit {
            return true;
        }

        let Ok(Some(batch)) = &changes.batch else { return false };
        if self.kind != GroupKind::Combined {
            return false;
        }

        // The declared keys share a shard, but undeclared keys and pages may not.
        self.scheduler.views.store.spans_shards(batch)
            || delays_smaller_transaction(batch, &self.transactions)
    }

    async fn commit(&mut self, changes: PendingCommit) -> Result<AttemptOutcome, ServiceError> {
        let PendingCommit { batch, changed_keys, has_read_on_demand, may_be_stale, pages, .. } =
            changes;
        let batch = batch
            .map_err(|_| RejectionReason::StoreFailed.caused_by("the commit has too many items"))?;
        let is_read_only = batch.as_ref().is_none_or(only_checks);

        if is_read_only && may_be_stale {
            // The group has skipped its linearizable read, and has no write that would show that
            // this node is still the leader. Without a handover, the next attempt makes that read.
            self.handover = None;
            return Ok(AttemptOutcome::Invalidated);
        }
        if !is_read_only
            && !self.locks.try_add_undeclared(&self.scheduler.state.locks, &mut self.transactions)
        {
            return Ok(AttemptOutcome::Invalidated);
        }

        // A batch that has writes although no transaction has written only rewrites keys unchanged
        // (see `read_only.rs`).
        let only_rewrites =
            self.transactions.iter().all(|transaction| transaction.usage().writes == 0);
        let verdict = match batch {
            // These keys have changed while the transactions ran, so the store need not be asked.
            _ if !changed_keys.is_empty() => Verdict::KeysChanged(changed_keys),
            None => Verdict::Accepted,
            Some(batch) if is_read_only => self.validate_reads(batch, pages).await?,
            Some(batch) if only_rewrites => {
                Box::pin(self.rewrite_or_validate(batch, pages, may_be_stale)).await?
            }
            Some(batch) => self.write(batch, pages).await?,
        };

        match verdict {
            Verdict::Accepted => {
                self.scheduler.state.watches.record_transient(&changes.transient_keys);
                Ok(AttemptOutcome::Committed)
            }
            Verdict::MustRunAgain => Ok(AttemptOutcome::Invalidated),
            Verdict::Delayed(write) => Ok(AttemptOutcome::CacheFull(write)),
            Verdict::KeysChanged(keys) => {
                for transaction in &mut self.transactions {
                    transaction.count_conflict(&keys);
                }
                self.turn.record_conflict(keys, &self.transactions);
                // A busy collection, or one of many keys, could change during every attempt.
                if is_read_only && has_read_on_demand {
                    self.source = ReadSource::Snapshot;
                }
                Ok(AttemptOutcome::Conflict)
            }
        }
    }

    pub(super) async fn write(
        &mut self,
        batch: WriteBatch,
        pages: CheckedPages,
    ) -> Result<Verdict, ServiceError> {
        let claim = self.space_claim(&batch);
        if let Some(write) = self.admit_to_cache(&batch, claim) {
            return Ok(Verdict::Delayed(write));
        }
        let batch = self.complete_batch(batch);

        let started = batch.has_successor().then(Instant::now);
        let result = self.scheduler.write_admitted(&batch, claim).await;
        if let Some(started) = started
            && let Some(handover) = &mut self.handover
        {
            handover.record_write(&batch, started.elapsed());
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

    /// Marks the batch if another group is likely to follow, and adds the receipts of the
    /// transactions that other nodes have forwarded.
    fn complete_batch(&mut self, mut batch: WriteBatch) -> Arc<WriteBatch> {
        if let Some(handover) = &mut self.handover {
            batch = handover.announce_successor(batch);
        }

        let receipts = self
            .transactions
            .iter()
            .filter_map(|transaction| transaction.usage().receipt.clone())
            .collect();
        Arc::new(batch.with_receipts(receipts).with_request_count(self.transactions.len()))
    }

    /// Writes the audit log, reports the commit's revision, and keeps the pages of collections for
    /// the next group. The replies follow when the attempt ends.
    fn record_commit(&mut self, batch: &Arc<WriteBatch>, applied: &Applied, pages: CheckedPages) {
        for audit in self.transactions.iter().flat_map(|transaction| &transaction.usage().audits) {
            audit.log_commit(batch, applied);
        }
        if let [transaction] = &*self.transactions
            && let Some(revisions) = &transaction.usage().revision_receiver
        {
            revisions.push(applied.revision);
        }

        if let Some(handover) = &mut self.handover {
            handover.keep_pages(pages, batch, applied);
        }
    }

    /// Fails only the forwarded transactions if this node is no longer the leader, so that their
    /// nodes repeat them. Any other error concerns the whole group.
    fn handle_write_error(&mut self, error: ServiceError) -> Result<Verdict, ServiceError> {
        let has_lost_leadership =
            error.is_unavailable() && error.reason() == Some(RejectionReason::NoLeader);
        if has_lost_leadership {
            let forwarded_transactions = self
                .transactions
                .iter_mut()
                .filter(|transaction| transaction.usage().receipt.is_some());
            for transaction in forwarded_transactions {
                transaction.fail_alone(error.clone());
            }
        }

        let has_failed_transaction =
            self.transactions.iter().any(|transaction| transaction.has_own_outcome());
        if has_failed_transaction { Ok(Verdict::MustRunAgain) } else { Err(error) }
    }
}

/// Returns the pool in which the transactions execute, or `None` for the async worker.
fn choose_pool<'a>(
    threads: &'a ThreadPools,
    view: &TransactionView,
    transactions: &[BoxedTransaction],
) -> Option<&'a ThreadPool> {
    let slowest_mode = transactions.iter().map(LockRequest::mode).max()?;
    // Every read from a snapshot blocks.
    if view.has_snapshot() {
        return Some(&threads.blocking);
    }

    match slowest_mode {
        SchedulingMode::Quick | SchedulingMode::Trial if !is_heavy(view, transactions) => None,
        SchedulingMode::Quick => Some(&threads.heavy_writes),
        SchedulingMode::Trial | SchedulingMode::Thread | SchedulingMode::Alone => {
            Some(&threads.blocking)
        }
    }
}

fn is_heavy(view: &TransactionView, transactions: &[BoxedTransaction]) -> bool {
    let steps = transactions.iter().map(|transaction| transaction.spec().steps).sum();
    let parsed_keys = declared_keys(transactions)
        .filter(|(_, need)| *need == ReadRequirement::Value)
        .map(|(key, _)| key);
    view.is_heavy_write(steps, parsed_keys)
}

/// Executes the transactions in order, and returns what they have to commit.
fn execute_all(
    mut view: Box<TransactionView>,
    transactions: &mut [BoxedTransaction],
) -> PendingCommit {
    // A group holds the locks of all its transactions, so one slow transaction would delay the
    // clients of the others.
    let limits = view.time_limits();
    let limit = if view.is_on_thread() { limits.group } else { 2 * limits.inline };
    let mut now = Instant::now();
    let group_end = if transactions.len() > 1 { Some(now + limit) } else { None };

    for (index, transaction) in transactions.iter_mut().enumerate() {
        // Quick transactions on an async worker take so little time that they share one clock
        // reading.
        let may_be_slow = transaction.mode() != SchedulingMode::Quick || view.is_on_thread();
        if index > 0 && may_be_slow {
            now = Instant::now();
        }

        transaction.execute(&mut view, now, group_end);
    }

    view.into_commit()
}

fn only_checks(batch: &WriteBatch) -> bool {
    batch.items().iter().all(|item| item.mutation == Mutation::Check)
}
