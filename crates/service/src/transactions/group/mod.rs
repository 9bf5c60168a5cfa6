//! A bundle of jobs that hold their locks, and the loop that makes attempts until no job is left.
//!
//! A *job* is one transaction. In each *attempt* (`attempt.rs`), the jobs of a bundle share one
//! read and one commit. Each job then ends, stays for the next attempt or leaves the bundle
//! (`bundle_steps.rs`). The loop ends because each job has a deadline and a limit on its conflicts.

mod attempt;
pub(crate) mod grouping;
mod limited_reads;
pub(crate) mod read_source;

use std::{collections::VecDeque, sync::Arc, time::Duration};

use kvstore_types::{CommitHold, Key};
use tokio::runtime::Handle;

use super::{
    key_locks::LockRequest,
    next_step::{AttemptOutcome, BundleKind},
    transaction::TransactionJob,
    view::TransactionView,
};
use crate::{Service, collections::CommittedPages, limits::RETRY_DELAY_MS_MAX};

/// The number of conflicts after which a bundle still retries at once.
const IMMEDIATE_RETRIES_MAX: u32 = 2;

/// Dropping a bundle, even during a panic, releases its locks and starts the waiting bundles.
pub(super) struct TransactionBundle {
    pub(super) service: Arc<Service>,
    pub(super) kind: BundleKind,
    /// The locked keys.
    pub(super) keys: Vec<Key>,
    /// The jobs of the current attempt.
    pub(super) jobs: Vec<TransactionJob>,
    pub(super) source: ReadSource,
    /// Set if the jobs have waited for their keys, so that more are likely to follow.
    pub(super) handover: Option<Handover>,
    /// How long the latest commit took. It is only measured if there is a handover.
    pub(super) commit_time: Duration,
    /// The jobs that cannot share a commit. They run one at a time once `jobs` is empty.
    pub(super) in_turn: VecDeque<TransactionJob>,
}

/// The state that a bundle on busy keys passes on to the bundles that it releases.
#[derive(Default, Clone)]
pub(super) struct Handover {
    /// Makes the store postpone its next commit until the released bundles have their batches.
    pub(super) hold: Option<CommitHold>,
    /// The pages of collections as of the last commit, which need not be read again.
    pub(super) pages: Option<Arc<CommittedPages>>,
}

/// Where the next attempt gets its entries.
#[derive(Default)]
pub(super) enum ReadSource {
    #[default]
    Store,
    /// The entries against which a read-only attempt was validated. They cannot conflict again.
    Validation(Box<TransactionView>),
    /// A snapshot, because another node can change a collection faster than this one reads it.
    Snapshot,
}

impl TransactionBundle {
    pub(super) fn new(service: &Arc<Service>, jobs: Vec<TransactionJob>, kind: BundleKind) -> Self {
        let mut keys = Vec::with_capacity(jobs.len());
        keys.extend(jobs.iter().flat_map(LockRequest::keys).cloned());
        let kind = if jobs.len() == 1 { BundleKind::Single } else { kind };

        Self {
            service: Arc::clone(service),
            kind,
            keys,
            jobs,
            source: ReadSource::Store,
            handover: None,
            commit_time: Duration::ZERO,
            in_turn: VecDeque::new(),
        }
    }

    /// Each bundle is a separate task, so a client that disconnects does not stop the other jobs.
    pub(super) fn spawn(self) {
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(self.run());
        }
    }

    /// Returns whether the store postpones its next commit until this bundle has submitted its batch.
    pub(super) fn is_store_waiting(&self) -> bool {
        self.handover.as_ref().is_some_and(|handover| handover.hold.is_some())
    }

    async fn run(mut self) {
        if let Some(owner) = self.jobs.first_mut().and_then(|job| job.lock_owner.take()) {
            // The job only wants the locks. They are released when its owner drops the bundle.
            let _ = owner.send(Box::new(self));
            return;
        }

        let mut conflicts = 0;
        let mut leader_locks = None;
        while !self.jobs.is_empty() {
            self.become_single_if_one_job_is_left();
            // After a write has conflicted on a follower, the leader locks the keys too, because
            // its own clients could otherwise cause a conflict in every attempt.
            if self.needs_leader_locks() {
                Box::pin(self.lock_on_leader(&mut leader_locks)).await;
            }

            let outcome = self.attempt().await.unwrap_or_else(AttemptOutcome::BundleFailed);
            if matches!(outcome, AttemptOutcome::Committed) && self.in_turn.is_empty() {
                drop(leader_locks);
                return self.finish().await;
            }

            self.take_next_steps(&outcome);
            if self.jobs.is_empty() {
                self.start_next_in_turn();
                conflicts = 0;
            } else if matches!(outcome, AttemptOutcome::Conflict) {
                conflicts += 1;
                back_off(conflicts).await;
            }
        }
    }

    /// A `Queued` bundle consists of jobs that left the lock queue together. Once only one remains,
    /// the bundle becomes `Single`, so that `next_step` treats it like any job that runs alone.
    fn become_single_if_one_job_is_left(&mut self) {
        if self.jobs.len() == 1 && self.kind == BundleKind::Queued {
            self.kind = BundleKind::Single;
        }
    }

    /// Makes the next of the jobs that run one at a time the current job, with a fresh read.
    fn start_next_in_turn(&mut self) {
        self.jobs.extend(self.in_turn.pop_front());
        self.source = ReadSource::Store;
    }

    /// Replies to the jobs after their commit, and passes the locks on. On busy keys, the bundle
    /// may first wait for its clients to send their next commands (`returning_clients.rs`).
    async fn finish(&mut self) {
        let service = Arc::clone(&self.service);
        let returning_clients = if self.is_store_waiting() {
            service.transactions.returning.expect(self.jobs.len(), self.commit_time)
        } else {
            None
        };

        if let Some(returning_clients) = returning_clients {
            // The keys stay locked until the bundle is dropped, so the clients' next commands
            // gather in the lock queue and share one commit.
            self.take_next_steps(&AttemptOutcome::Committed);
            Box::pin(returning_clients).await;
        } else {
            // Unlock before replying, so that a client's next command finds its keys free.
            self.unlock();
            self.take_next_steps(&AttemptOutcome::Committed);
        }
    }
}

impl Drop for TransactionBundle {
    fn drop(&mut self) {
        self.unlock();
    }
}

/// Waits for a random time, because nodes that retry in lockstep would conflict again.
async fn back_off(conflicts: u32) {
    if conflicts > IMMEDIATE_RETRIES_MAX {
        let delay_ms = getrandom::u32().unwrap_or_default() % conflicts.min(RETRY_DELAY_MS_MAX);
        tokio::time::sleep(Duration::from_millis(delay_ms.into())).await;
    }
}
