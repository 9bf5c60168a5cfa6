//! Defines a queued transaction, and runs the transactions of a group one after another on a shared
//! view.

use std::{sync::Arc, time::Duration};

use kvstore_storage::RejectionReason;
use kvstore_types::{ForwardId, Key, Receipt, WriteBatch};
use tokio::time::Instant;

use super::{
    key_locks::{JobSpeed, LockRequest},
    view::{KeyUsage, TransactionView},
};
use crate::{
    Caller, ServiceError,
    limits::{GROUP_TIME_MS_MAX, INLINE_TIME_MS_MAX, INLINE_TIME_STEPS, TRANSACTION_WAIT_MS_MAX},
};

/// How much of an entry must be read before a transaction runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReadRequirement {
    /// The transaction only overwrites or deletes the key.
    Nothing,
    /// The transaction needs the key's existence, media type or expiry.
    Header,
    /// The transaction needs the value.
    Value,
}

/// The properties of a transaction that are known before it runs.
#[derive(Debug)]
pub struct TransactionSpec {
    /// The session's caller.
    pub caller: Arc<Caller>,
    /// The keys to lock and read before the transaction runs.
    pub keys: Vec<(Key, ReadRequirement)>,
    /// An estimate of the work, as a number of small operations. See [`TransactionView::is_heavy`].
    pub steps: usize,
    /// Whether the transaction may be slow, list keys, or use undeclared keys. If so, it must fail
    /// once [`TransactionView::time_limit`] has passed. Most such transactions are short scripts,
    /// so each one starts on an async worker. It runs again on a blocking thread if it reaches the
    /// time limit there or needs data that is not in memory.
    pub may_block: bool,
    /// The maximum number of retries after conflicts on keys that the transaction used.
    pub retries: u32,
    /// Whether the transaction consists of unrelated writes. On a full disk it then fails as a
    /// whole, so that the caller can submit them separately.
    pub is_divisible: bool,
    /// Whether the transaction consists of independent operations. It then fails instead of reading
    /// many large values, so that the caller can split it.
    pub is_pipeline: bool,
}

impl TransactionView {
    /// Returns a number that increases whenever the transaction writes.
    #[must_use]
    pub const fn write_count(&self) -> usize {
        self.usage.writes
    }

    /// Declares that all of the transaction's writes are deletes, pops or trims, which a full disk
    /// does not stop. The batch does not show this, because a pop stores the pages that it changes.
    pub const fn mark_as_removal(&mut self) {
        self.usage.only_removes = true;
    }

    /// Attaches the response of a forwarded request to the transaction's writes, if it has any.
    /// This must be the last step of a transaction that succeeds.
    pub fn attach_receipt(&mut self, id: Option<ForwardId>, receipt: impl FnOnce() -> Receipt) {
        self.usage.receipt = id.filter(|_| self.usage.writes > 0).map(|id| (id, receipt()));
    }
}

/// A transaction's closure and the channel for returning its result to the session.
pub(super) trait TransactionWork: Send {
    /// Runs the closure and stores its result. Returns `false` if its writes must be rolled back.
    fn run(&mut self, view: &mut TransactionView) -> bool;
    /// Sends the outcome to the session, including the last result if it was committed.
    fn finish(self: Box<Self>, is_committed: Result<bool, ServiceError>);
}

pub(super) struct TransactionJob {
    pub(super) id: u64,
    pub(super) transaction: TransactionSpec,
    pub(super) work: Box<dyn TransactionWork>,
    /// The deadline for waiting for locks, threads and retries.
    pub(super) deadline: Instant,
    /// The keys that the latest attempt used.
    pub(super) usage: KeyUsage,
    pub(super) conflicts: u32,
    /// Whether the job must not be grouped with other jobs that use its keys. This is set if the
    /// job has exceeded a group's time limit, or if it must not see uncommitted writes.
    pub(super) runs_alone: bool,
    /// Whether the job could not finish on an async worker.
    pub(super) needs_thread: bool,
}

impl TransactionJob {
    pub(super) fn new(
        id: u64,
        transaction: TransactionSpec,
        work: Box<dyn TransactionWork>,
    ) -> Self {
        let deadline = Instant::now() + Duration::from_millis(TRANSACTION_WAIT_MS_MAX);
        Self {
            id,
            transaction,
            work,
            deadline,
            usage: KeyUsage::default(),
            conflicts: 0,
            runs_alone: false,
            needs_thread: false,
        }
    }

    /// Treats the job as one that may block if it has declared the key of a paged collection.
    pub(super) fn prepare_for_parts(&mut self, view: &TransactionView) {
        if self.keys().any(|key| view.is_paged_head(key)) {
            self.transaction.may_block = true;
            self.needs_thread |= !view.reads_locally();
        }
    }
}

impl LockRequest for TransactionJob {
    fn id(&self) -> u64 {
        self.id
    }

    fn keys(&self) -> impl Iterator<Item = &Key> {
        self.transaction.keys.iter().map(|(key, _)| key)
    }

    fn speed(&self) -> JobSpeed {
        match (self.runs_alone, self.transaction.may_block) {
            (true, _) => JobSpeed::Slow,
            (false, true) => JobSpeed::Unknown,
            (false, false) => JobSpeed::Fast,
        }
    }
}

/// The result of running each job of a group once.
pub(super) struct GroupAttempt {
    /// The jobs whose results depend on the commit.
    pub(super) jobs: Vec<TransactionJob>,
    /// The jobs that need a thread or did not finish within the group's time limit. They have no
    /// effect on the batch.
    pub(super) postponed: Vec<TransactionJob>,
    /// The batch to commit, or `None` if there is nothing to commit or validate.
    pub(super) batch: Option<WriteBatch>,
    /// Keys that changed while the jobs ran.
    pub(super) torn: Vec<Key>,
    pub(super) has_read_parts: bool,
    /// Whether a job reached the limit on keys, bytes or memory.
    pub(super) has_reached_limit: bool,
}

impl GroupAttempt {
    /// Runs the jobs in order. A job that fails in the store, has waited too long or only reads one
    /// key gets its response immediately.
    pub(super) fn run(mut view: Box<TransactionView>, all: Vec<TransactionJob>) -> Self {
        // Limit the time of a group with several jobs. The group holds the locks of all its jobs,
        // so one slow job would also delay the clients that wait for the other jobs' keys.
        let (is_on_thread, inline_limit) =
            (view.is_on_thread(), Duration::from_millis(INLINE_TIME_MS_MAX));
        let group_limit =
            if is_on_thread { Duration::from_millis(GROUP_TIME_MS_MAX) } else { inline_limit * 2 };
        let group_deadline = (all.len() > 1).then(|| Instant::now() + group_limit);
        let (mut jobs, mut postponed) = (Vec::with_capacity(all.len()), Vec::new());
        for (index, mut job) in all.into_iter().enumerate() {
            let now = Instant::now();
            if now > job.deadline {
                let timeout = Err(RejectionReason::WriteQueueTimeout.into());
                job.work.finish(if job.conflicts > 0 { Ok(false) } else { timeout });
                continue;
            }
            let group_deadline = group_deadline.filter(|_| job.transaction.may_block);
            if index > 0 && group_deadline.is_some_and(|deadline| now >= deadline) {
                // Move the job to a blocking thread, where groups have a longer time limit. More
                // jobs can then share each commit on a busy key.
                postponed.push(TransactionJob { needs_thread: true, ..job });
                continue;
            }
            let is_trial = job.transaction.may_block && !is_on_thread;
            let trial_time = inline_limit * (1 + job.transaction.steps / INLINE_TIME_STEPS) as u32;
            let time_limit = if is_trial { Some(now + trial_time) } else { group_deadline };
            let is_timed_out = || time_limit.is_some_and(|limit| Instant::now() >= limit);
            view.begin_job(
                Arc::clone(&job.transaction.caller),
                now.into_std(),
                time_limit.map(Instant::into_std),
            );
            let result = view.atomically(|view| {
                (job.work.run(view) && view.failure.is_none()).then_some(()).ok_or(())
            });
            job.usage = std::mem::take(&mut view.usage);
            match view.failure.take() {
                failure
                    if !is_on_thread
                        && result.is_err()
                        && (failure.is_some() || is_timed_out()) =>
                {
                    job.transaction.may_block = true;
                    postponed.push(TransactionJob { needs_thread: true, ..job })
                }
                Some(error) => job.work.finish(Err(error)),
                None if result.is_err() && is_timed_out() => {
                    postponed.push(TransactionJob { runs_alone: true, ..job })
                }
                None if result.is_ok() && view.detach_single_read(&job.usage) => {
                    job.work.finish(Ok(true))
                }
                None => jobs.push(job),
            }
        }
        view.torn.extend(view.incomplete.take());
        let receipts = jobs.iter().filter_map(|job| job.usage.receipt.clone()).collect();
        Self {
            jobs,
            postponed,
            torn: std::mem::take(&mut view.torn),
            has_read_parts: view.has_read_parts,
            has_reached_limit: view.has_reached_limit,
            batch: view.into_batch().map(|batch| batch.with_receipts(receipts)),
        }
    }
}
