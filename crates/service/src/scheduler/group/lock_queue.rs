//! Starts the transactions that leave the lock queue, and ends those that have waited for too long.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_storage::RejectionReason;

use super::{TransactionGroup, grouping::group_released, handover::Handover};
use crate::{
    Service,
    limits::OVERDUE_CHECK_MS,
    scheduler::{
        key_locks::{LockRequest as _, QueueCheck, ReadyLists},
        transaction::{AttemptOutcome, BoxedTransaction, GroupKind},
    },
};

/// Returns transactions to their original places in the queue.
pub(super) fn requeue(service: &Arc<Service>, transactions: Vec<BoxedTransaction>) {
    let ready = service.transactions.locks.requeue(transactions);
    start_released(service, ready, &Handover::default());
    watch_lock_queue(service);
}

/// Starts transactions that have left the lock queue.
pub(super) fn start_released(
    service: &Arc<Service>,
    ready: ReadyLists<BoxedTransaction>,
    handover: &Handover,
) {
    for (kind, transactions) in ready
        .into_iter()
        .flat_map(|transactions| group_released(transactions, &*service.store, handover))
    {
        let needs_thread = transactions.iter().any(|transaction| transaction.mode().needs_thread());
        let handover =
            if needs_thread { handover.for_slow_successor() } else { handover.for_successor() };
        TransactionGroup::new(service, transactions, kind).with_handover(Some(handover)).spawn();
    }
}

/// Ends overdue transactions for as long as any transaction waits for locks, so that no transaction
/// needs its own timer.
pub(crate) fn watch_lock_queue(service: &Arc<Service>) {
    if service.transactions.locks.try_become_watcher() {
        tokio::spawn(end_overdue_transactions(Arc::clone(service)));
    }
}

/// Runs until the lock queue is empty. During a shutdown, every waiting transaction is overdue.
async fn end_overdue_transactions(service: Arc<Service>) {
    let locks = &service.transactions.locks;

    loop {
        tokio::time::sleep(Duration::from_millis(OVERDUE_CHECK_MS)).await;

        let now = Instant::now();
        let is_closed = service.transactions.is_closed();
        let check = locks.remove_overdue(|transaction| {
            is_closed || now > transaction.deadline(now, service.limits().time)
        });
        let QueueCheck::Checked { overdue, ready } = check else { return };
        start_released(&service, ready, &Handover::default());

        let outcome = if is_closed {
            AttemptOutcome::Failed(RejectionReason::ShuttingDown.into())
        } else {
            AttemptOutcome::Overdue
        };
        // Both outcomes end a transaction.
        for mut transaction in overdue {
            transaction.end_attempt(&outcome, GroupKind::Queued);
        }
    }
}
