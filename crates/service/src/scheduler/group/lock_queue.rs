//! Starts the transactions that leave the lock queue, and ends those that have waited for too long.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_storage::RejectionReason;

use super::{TransactionGroup, grouping::group_released, handover::Handover};
use crate::{
    limits::OVERDUE_CHECK_MS,
    scheduler::{
        Scheduler,
        key_locks::{LockRequest as _, QueueCheck, ReadyLists},
        transaction::{AttemptOutcome, BoxedTransaction, GroupKind},
    },
};

/// Returns transactions to their original places in the queue.
pub(super) fn requeue(scheduler: &Arc<Scheduler>, transactions: Vec<BoxedTransaction>) {
    let ready = scheduler.state.locks.requeue(transactions);
    start_released(scheduler, ready, &Handover::default());
    watch_lock_queue(scheduler);
}

/// Starts transactions that have left the lock queue.
pub(super) fn start_released(
    scheduler: &Arc<Scheduler>,
    ready: ReadyLists<BoxedTransaction>,
    handover: &Handover,
) {
    for (kind, transactions) in ready
        .into_iter()
        .flat_map(|transactions| group_released(transactions, &*scheduler.views.store, handover))
    {
        let needs_thread = transactions.iter().any(|transaction| transaction.mode().needs_thread());
        let handover =
            if needs_thread { handover.for_slow_successor() } else { handover.for_successor() };
        TransactionGroup::new(scheduler, transactions, kind).with_handover(Some(handover)).spawn();
    }
}

/// Ends overdue transactions for as long as any transaction waits for locks, so that no transaction
/// needs its own timer.
pub(in crate::scheduler) fn watch_lock_queue(scheduler: &Arc<Scheduler>) {
    if scheduler.state.locks.try_become_watcher() {
        tokio::spawn(end_overdue_transactions(Arc::clone(scheduler)));
    }
}

/// Runs until the lock queue is empty. During a shutdown, every waiting transaction is overdue.
async fn end_overdue_transactions(scheduler: Arc<Scheduler>) {
    let locks = &scheduler.state.locks;

    loop {
        tokio::time::sleep(Duration::from_millis(OVERDUE_CHECK_MS)).await;

        let now = Instant::now();
        let is_closed = scheduler.state.is_closed();
        let check = locks.remove_overdue(|transaction| {
            is_closed || now > transaction.deadline(now, scheduler.views.time_limits)
        });
        let QueueCheck::Checked { overdue, ready } = check else { return };
        start_released(&scheduler, ready, &Handover::default());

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
