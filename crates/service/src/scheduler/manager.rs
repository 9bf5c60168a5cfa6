//! Defines `Scheduler`, which accepts the transactions of a node and starts their groups.
//!
//! Transactions that arrive at the same time start together. No timer is involved: they start as
//! soon as their async worker has no other ready task, so a single client does not wait.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Instant,
};

use kvstore_storage::RejectionReason;
use kvstore_structures::{Caller, ServiceError, TransactionView, ViewError, ViewSource};
use kvstore_types::Key;
use tokio::sync::oneshot;

use super::{
    group::{TransactionGroup, combine_arrivals, watch_lock_queue},
    key_locks::{LockOutcome, LockRequest as _},
    spec::TransactionSpec,
    state::TransactionState,
    transaction::{
        AttemptOutcome, BoxedTransaction, GroupKind, LockGuard, SchedulingMode, Transaction,
        TransactionEnd, TransactionWork,
    },
};
use crate::admission::{cache::DelayedWrite, low_space::LowSpacePolicy};

/// The result of a transaction's closure, or `None` if every attempt conflicted.
type TransactionResult<T> = Result<Option<T>, ViewError>;

#[derive(Clone)]
pub(crate) struct Scheduler {
    pub(crate) views: ViewSource,
    /// This is separate because a cluster node's store holds it as its write gate.
    pub(crate) state: Arc<TransactionState>,
    pub(super) low_space: Arc<LowSpacePolicy>,
}

impl Scheduler {
    pub(crate) fn new(views: ViewSource) -> Self {
        let state = Arc::<TransactionState>::default();
        if let Some(cluster) = views.store.cluster() {
            cluster.set_write_gate(state.clone());
        }
        Self { views, state, low_space: Arc::default() }
    }

    /// Submits a closure at once, and returns a future for its result.
    #[inline(always)]
    pub(crate) fn run<T: Send + 'static, E: Send + 'static>(
        self: &Arc<Self>,
        spec: TransactionSpec,
        mode: SchedulingMode,
        closure: impl FnMut(&mut TransactionView) -> Result<T, E> + Send + 'static,
    ) -> impl Future<Output = TransactionResult<Result<T, E>>> {
        let (reply, response) = oneshot::channel();
        let work = ClosureWork { closure, result: None, reply: Some(reply) };
        self.submit(self.new_transaction(spec, mode, work));

        async move {
            response.await.map_err(|_| {
                let cause = "the transaction was interrupted";
                ServiceError::from(RejectionReason::StoreFailed.outcome_unknown(cause))
            })?
        }
    }

    /// Keeps this node's transactions from using some keys. A conditional write of a busy key would
    /// otherwise always lose against them.
    pub(crate) async fn lock_keys(
        self: &Arc<Self>,
        keys: impl Iterator<Item = Key>,
    ) -> Result<LockGuard, ServiceError> {
        let spec = TransactionSpec::new(Arc::clone(Caller::unrestricted()), keys);
        let no_work = ClosureWork {
            closure: |_: &mut TransactionView| Ok::<(), ()>(()),
            result: None,
            reply: None,
        };
        let mut transaction = self.new_transaction(spec, SchedulingMode::Alone, no_work);

        let guard = transaction.pass_locks_on();
        self.submit(transaction);
        guard.await.map_err(|_| RejectionReason::WriteQueueTimeout.into())
    }

    /// Lets a transaction wait for the cache without its locks, and then start again like a new one.
    pub(super) fn resubmit_after_wait(
        self: &Arc<Self>,
        mut transaction: BoxedTransaction,
        write: DelayedWrite,
    ) {
        let scheduler = Arc::clone(self);
        tokio::spawn(async move {
            let started = Instant::now();
            match scheduler.state.wait_for_cache(write).await {
                Ok(()) => {
                    transaction.end_cache_wait(scheduler.state.locks.next_id(), started.elapsed());
                    scheduler.submit(transaction);
                }
                Err(error) => {
                    transaction
                        .end_attempt(&AttemptOutcome::Failed(error.into()), GroupKind::Single);
                }
            }
        });
    }

    pub(crate) fn is_any_locked<'a>(&self, keys: impl Iterator<Item = &'a Key>) -> bool {
        self.state.locks.is_any_held(keys)
    }

    fn new_transaction<W>(
        &self,
        spec: TransactionSpec,
        mode: SchedulingMode,
        work: W,
    ) -> Box<Transaction<W>> {
        Transaction::new(self.state.locks.next_id(), spec, mode, work)
    }

    /// Starts a transaction, or queues it if another transaction holds one of its keys.
    fn submit(self: &Arc<Self>, transaction: BoxedTransaction) {
        match self.state.locks.lock(transaction) {
            LockOutcome::Acquired(transaction) if transaction.mode() == SchedulingMode::Alone => {
                TransactionGroup::new(self, vec![transaction], GroupKind::Single).spawn();
            }
            LockOutcome::Acquired(transaction) => {
                let is_first = self.state.arrivals.add(transaction);
                if is_first {
                    tokio::spawn(Arc::clone(self).start_arrivals());
                }
            }
            LockOutcome::Queued => {
                // The holder of the locks may be waiting for more transactions to share the next
                // commit.
                self.state.returning.record_arrival();
                watch_lock_queue(self);
            }
        }
    }

    async fn start_arrivals(self: Arc<Self>) {
        // Tokio resumes this task after the other ready tasks, which may add their transactions
        // first.
        tokio::task::yield_now().await;

        let transactions = self.state.arrivals.take();
        combine_arrivals(transactions, &*self.views.store, |transactions| {
            TransactionGroup::new(&self, transactions, GroupKind::Combined).spawn();
        });
    }
}

/// The transactions that hold their locks and will start together.
#[derive(Default)]
pub(super) struct Arrivals(Mutex<Vec<BoxedTransaction>>);

impl Arrivals {
    /// Returns whether the transaction is the first, whose submitter must start them all.
    fn add(&self, transaction: BoxedTransaction) -> bool {
        let mut transactions = self.lock();
        transactions.push(transaction);
        transactions.len() == 1
    }

    fn take(&self) -> Vec<BoxedTransaction> {
        // Unlike `mem::take`, this leaves the list its capacity for the next arrivals.
        self.lock().split_off(0)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<BoxedTransaction>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct ClosureWork<F, T> {
    closure: F,
    result: Option<Result<T, ViewError>>,
    reply: Option<oneshot::Sender<TransactionResult<T>>>,
}

impl<T: Send, E: Send, F: FnMut(&mut TransactionView) -> Result<T, E> + Send> TransactionWork
    for ClosureWork<F, Result<T, E>>
{
    fn run(&mut self, view: &mut TransactionView) -> bool {
        // Drop the previous attempt's result first, because it may hold memory.
        self.result = None;
        let result = (self.closure)(view);
        matches!(self.result.insert(Ok(result)), Ok(Ok(_)))
    }

    fn replace_result(&mut self, error: ViewError) {
        self.result = Some(Err(error));
    }

    fn finish(&mut self, end: TransactionEnd) {
        let Some(reply) = self.reply.take() else { return };
        let result = match end {
            TransactionEnd::Committed => self.result.take().transpose(),
            TransactionEnd::GaveUp => Ok(None),
            TransactionEnd::Failed(error) => Err(error.into()),
        };
        let _ = reply.send(result);
    }
}
