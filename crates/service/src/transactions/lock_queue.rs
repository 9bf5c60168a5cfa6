//! Starts the jobs that leave the lock queue, and ends those that have waited for too long.
//!
//! A *job* is one transaction, and a *bundle* is a list of jobs that share one commit. When a
//! bundle unlocks its keys, it *releases* the jobs that have waited for them, which form the next
//! bundles. Its *handover* to them can include the pages of collections that it has committed, and
//! a *hold*, which makes the store postpone its next commit until they have their batches.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_storage::RejectionReason;

use super::{
    group::{
        Handover, TransactionBundle,
        grouping::{Combining, bundle_released},
    },
    key_locks::{QueueCheck, ReadyGroups},
    next_step::{AttemptOutcome, BundleKind},
    transaction::TransactionJob,
};
use crate::{Service, limits::OVERDUE_CHECK_MS};

impl TransactionBundle {
    pub(super) fn unlock(&mut self) {
        let keys = std::mem::take(&mut self.keys);
        let handover = self.handover.take().unwrap_or_default();
        if !keys.is_empty() {
            let ready = self.service.transactions.locks.unlock(&keys);
            start_released(&self.service, ready, &handover);
        }
    }

    pub(super) fn requeue(&self, jobs: Vec<TransactionJob>) {
        let ready = self.service.transactions.locks.requeue(jobs);
        start_released(&self.service, ready, &Handover::default());
        watch_lock_queue(&self.service);
    }
}

/// Starts jobs that have left the lock queue.
fn start_released(service: &Arc<Service>, ready: ReadyGroups<TransactionJob>, handover: &Handover) {
    // Only a remote store hands over pages. Its pages are read on a blocking thread, which a
    // bundle that combines unrelated jobs cannot use.
    let combining =
        if handover.pages.is_some() { Combining::Forbidden } else { Combining::Allowed };

    for (kind, jobs) in ready.into_iter().flat_map(|jobs| bundle_released(jobs, combining)) {
        // The store must not postpone its next commit for a job that needs a blocking thread.
        let is_short = jobs.iter().all(|job| !job.state.mode.needs_thread());
        let hold = if is_short { handover.hold.clone() } else { None };

        let mut bundle = TransactionBundle::new(service, jobs, kind);
        bundle.handover = Some(Handover { hold, pages: handover.pages.clone() });
        bundle.spawn();
    }
}

/// Ends overdue jobs for as long as any job waits for locks, so that no job needs its own timer.
pub(super) fn watch_lock_queue(service: &Arc<Service>) {
    if service.transactions.locks.try_become_watcher() {
        tokio::spawn(end_overdue_jobs(Arc::clone(service)));
    }
}

/// Runs until the lock queue is empty. During a shutdown, every waiting job is overdue.
async fn end_overdue_jobs(service: Arc<Service>) {
    let locks = &service.transactions.locks;

    loop {
        tokio::time::sleep(Duration::from_millis(OVERDUE_CHECK_MS)).await;

        let now = Instant::now();
        let is_closed = service.transactions.closed.is_cancelled();
        let check =
            locks.remove_overdue(|job| is_closed || now > job.deadline(now, service.limits().time));
        let QueueCheck::Checked { overdue, ready } = check else { return };
        start_released(&service, ready, &Handover::default());

        let outcome = if is_closed {
            AttemptOutcome::Failed(RejectionReason::ShuttingDown.into())
        } else {
            AttemptOutcome::Overdue
        };
        // This bundle holds no locks and never runs. It only replies to the overdue jobs.
        let mut bundle = TransactionBundle::new(&service, Vec::new(), BundleKind::Queued);
        bundle.jobs = overdue;
        bundle.take_next_steps(&outcome);
    }
}
