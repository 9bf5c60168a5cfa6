//! The entry points that run a closure as a transaction, for a client or for the service itself.
//!
//! Transactions that arrive at the same time start together. No timer is involved: they start as
//! soon as their async worker has no other ready task, so a single client does not wait.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kvstore_storage::RejectionReason;
use kvstore_structures::{Caller, Permission, ServiceError, TransactionView, ViewError};
use kvstore_types::{Key, limits::TRANSACTION_KEYS_MAX};
use tokio::sync::oneshot;

use super::{
    group::{TransactionGroup, combine_arrivals, watch_lock_queue},
    key_locks::{LockOutcome, LockRequest as _},
    spec::TransactionSpec,
    transaction::{
        BoxedTransaction, GroupKind, LockGuard, SchedulingMode, Transaction, TransactionEnd,
        TransactionWork,
    },
};
use crate::{Service, Session};

/// The result of a transaction's closure, or `None` if every attempt conflicted.
type TransactionResult<T> = Result<Option<T>, ViewError>;

impl Session<'_> {
    /// Runs a closure as a transaction, retries it after each conflict, and returns when its writes
    /// are durable. If the closure fails, its writes are rolled back. Returns `None` if the retries
    /// are exhausted, in which case nothing was applied.
    ///
    /// # Errors
    /// Fails if the transaction has too many keys or times out, or if the store fails.
    #[inline(always)]
    pub fn transact<T: Send + 'static, E: Send + 'static>(
        &self,
        manager: &TransactionManager,
        mut spec: TransactionSpec,
        closure: impl FnMut(&mut TransactionView) -> Result<T, E> + Send + 'static,
    ) -> impl Future<Output = Result<Option<Result<T, E>>, ViewError>> {
        assert!(
            std::ptr::eq(self.caller, &*spec.caller),
            "the transaction must belong to the session's caller"
        );

        let fits = spec.keys.len() <= TRANSACTION_KEYS_MAX;

        // A caller must not be able to lock or prefetch keys that it cannot access.
        spec.keys.retain(|(key, _)| {
            self.caller.may_read(key) || self.caller.check_key(Permission::Write, key).is_ok()
        });

        let mode = if spec.may_block { SchedulingMode::Trial } else { SchedulingMode::Quick };
        // The transaction is submitted before the returned future is polled.
        let submitted = if fits { Some(manager.run(spec, mode, closure)) } else { None };
        async move {
            let submitted = submitted.ok_or(ViewError::TooManyKeys)?;
            submitted.await
        }
    }
}

impl Service {
    /// Runs the service's own transaction on one key.
    pub(crate) async fn transact_on_key<T: Send + 'static>(
        &self,
        caller: Arc<Caller>,
        key: Key,
        steps: usize,
        closure: impl FnMut(&mut TransactionView) -> Result<T, ViewError> + Send + 'static,
    ) -> Result<T, ServiceError> {
        let spec = TransactionSpec { steps, ..TransactionSpec::new(caller, [key]) };
        let manager = TransactionManager::new(self.clone());
        let Some(result) = manager.run(spec, SchedulingMode::Trial, closure).await? else {
            return Err(RejectionReason::Contention.into());
        };
        Ok(result?)
    }
}

/// Runs all transactions of a node. Cloning it is cheap.
#[derive(Clone)]
pub struct TransactionManager {
    service: Arc<Service>,
}

impl TransactionManager {
    /// Creates a transaction manager. All managers of a service share its locks and threads.
    #[must_use]
    pub fn new(service: Service) -> Self {
        Self { service: Arc::new(service) }
    }

    /// Submits a closure at once, and returns a future for its result.
    #[inline(always)]
    pub(crate) fn run<T: Send + 'static, E: Send + 'static>(
        &self,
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
        &self,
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

    fn new_transaction<W>(
        &self,
        spec: TransactionSpec,
        mode: SchedulingMode,
        work: W,
    ) -> Box<Transaction<W>> {
        Transaction::new(self.service.transactions.locks.next_id(), spec, mode, work)
    }

    /// Starts a transaction, or queues it if another transaction holds one of its keys.
    fn submit(&self, transaction: BoxedTransaction) {
        match self.service.transactions.locks.lock(transaction) {
            LockOutcome::Acquired(transaction) if transaction.mode() == SchedulingMode::Alone => {
                TransactionGroup::new(&self.service, vec![transaction], GroupKind::Single).spawn();
            }
            LockOutcome::Acquired(transaction) => {
                let is_first = self.service.transactions.arrivals.add(transaction);
                if is_first {
                    tokio::spawn(self.clone().start_arrivals());
                }
            }
            LockOutcome::Queued => {
                // The holder of the locks may be waiting for more transactions to share the next
                // commit.
                self.service.transactions.returning.record_arrival();
                watch_lock_queue(&self.service);
            }
        }
    }

    async fn start_arrivals(self) {
        // Tokio resumes this task after the other ready tasks, which may add their transactions
        // first.
        tokio::task::yield_now().await;

        let transactions = self.service.transactions.arrivals.take();
        combine_arrivals(transactions, &*self.service.store, |transactions| {
            TransactionGroup::new(&self.service, transactions, GroupKind::Combined).spawn();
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
