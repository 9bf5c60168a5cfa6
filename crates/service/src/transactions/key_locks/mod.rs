//! Key locks, which make a node's transactions on the same key wait for each other instead of
//! conflicting. Queues chosen by a key's hash would not be enough, because a transaction can have
//! several keys.
//!
//! A *job* is one transaction. It gets all of its keys at once, and never overtakes an earlier job
//! that shares a key. For example, while `a` is locked, a job for `a` and `b` waits, and so does a
//! later job for only `b`. Unlocking `a` returns both jobs as one group.
//!
//! A *plain write* is a write outside a transaction. It takes no locks, and only waits for the
//! current holders of its keys.

mod request;
mod table;

use std::sync::{
    Mutex, MutexGuard, PoisonError,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use kvstore_types::Key;
use tokio_util::sync::CancellationToken;

pub(super) use self::request::LockRequest;
use self::table::LockTable;

/// The locks that transactions hold or wait for. The queue's length is bounded only by admission
/// control.
pub(super) struct KeyLocks<J> {
    table: Mutex<LockTable<J>>,
    /// Lets plain writes skip the mutex while no transaction is running.
    is_in_use: AtomicBool,
    /// Whether a task is checking the queue for overdue jobs.
    has_watcher: AtomicBool,
    next_id: AtomicU64,
}

/// Groups of jobs that have left the queue and now hold their locks. The caller must run each group
/// and then unlock its keys. The groups share no keys.
pub(super) type ReadyGroups<J> = Vec<Vec<J>>;

pub(super) enum LockOutcome<J> {
    /// The job holds its locks. The caller must run it and then unlock its keys.
    Acquired(J),
    /// The job waits in the queue, and will be returned in [`ReadyGroups`].
    Queued,
}

/// The result of checking the queue for overdue jobs.
pub(super) enum QueueCheck<J> {
    /// The queue is empty, so it no longer has a watcher.
    Empty,
    /// The `overdue` jobs have been removed, and the `ready` jobs have waited only for them.
    Checked { overdue: Vec<J>, ready: ReadyGroups<J> },
}

impl<J> Default for KeyLocks<J> {
    fn default() -> Self {
        Self {
            table: Mutex::default(),
            is_in_use: AtomicBool::new(false),
            has_watcher: AtomicBool::new(false),
            next_id: AtomicU64::new(0),
        }
    }
}

impl<J: LockRequest> KeyLocks<J> {
    pub(super) fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Locks a job's keys if all of them are free, and queues the job otherwise.
    pub(super) fn lock(&self, job: J) -> LockOutcome<J> {
        let mut table = self.table();
        self.is_in_use.store(true, Ordering::Relaxed);

        if job.keys().all(|key| table.is_free(key)) {
            table.lock(job.keys());
            LockOutcome::Acquired(job)
        } else {
            table.enqueue(job);
            LockOutcome::Queued
        }
    }

    /// Locks more keys for a running job if all of them are free, and returns whether they were.
    pub(super) fn try_lock(&self, keys: &[Key]) -> bool {
        let mut table = self.table();
        let are_free = keys.iter().all(|key| table.is_free(key));
        if are_free {
            table.lock(keys.iter());
            self.is_in_use.store(true, Ordering::Relaxed);
        }
        are_free
    }

    pub(super) fn unlock(&self, keys: &[Key]) -> ReadyGroups<J> {
        let mut table = self.table();
        table.unlock(keys);

        if keys.iter().any(|key| table.has_waiters(key)) {
            return self.lock_ready_groups(&mut table);
        }
        self.is_in_use.store(table.has_locks(), Ordering::Relaxed);
        Vec::new()
    }

    /// Puts jobs back at their original position in the queue.
    pub(super) fn requeue(&self, jobs: Vec<J>) -> ReadyGroups<J> {
        let mut table = self.table();
        for job in jobs {
            table.enqueue(job);
        }
        self.lock_ready_groups(&mut table)
    }

    /// Makes the caller the queue's only watcher, and returns `false` if there already is one. The
    /// watcher must call [`Self::remove_overdue`] regularly until the queue is empty.
    pub(super) fn try_become_watcher(&self) -> bool {
        let had_watcher = self.has_watcher.swap(true, Ordering::Relaxed);
        !had_watcher
    }

    pub(super) fn remove_overdue(&self, is_overdue: impl FnMut(&mut J) -> bool) -> QueueCheck<J> {
        let mut table = self.table();
        if table.is_queue_empty() {
            // The mutex orders this before the next job's call of `try_become_watcher`.
            self.has_watcher.store(false, Ordering::Relaxed);
            return QueueCheck::Empty;
        }

        let overdue = table.dequeue_if(is_overdue);
        let ready =
            if overdue.is_empty() { Vec::new() } else { self.lock_ready_groups(&mut table) };
        QueueCheck::Checked { overdue, ready }
    }

    /// Returns whether a transaction holds any of these keys. This is only a hint for plain writes,
    /// because correctness depends on the commit's conditions.
    pub(super) fn is_any_held<'a>(&self, mut keys: impl Iterator<Item = &'a Key>) -> bool {
        if !self.is_in_use.load(Ordering::Relaxed) {
            return false;
        }

        let table = self.table();
        keys.any(|key| table.is_locked(key))
    }

    /// Returns a token for each of these keys that is locked, on which a plain write can wait. It is
    /// canceled when the current holder unlocks the key, even if another job then takes over.
    pub(super) fn releases_of<'a>(
        &self,
        keys: impl Iterator<Item = &'a Key>,
    ) -> Vec<CancellationToken> {
        if !self.is_in_use.load(Ordering::Relaxed) {
            return Vec::new();
        }

        let mut table = self.table();
        keys.filter_map(|key| table.unlock_signal(key)).collect()
    }

    /// Dequeues all waiting jobs that can start, and locks their keys.
    fn lock_ready_groups(&self, table: &mut LockTable<J>) -> ReadyGroups<J> {
        let mut groups = Vec::new();
        loop {
            let group = table.lock_next_group();
            if group.is_empty() {
                break;
            }
            groups.push(group);
        }

        self.is_in_use.store(table.has_locks(), Ordering::Relaxed);
        groups
    }

    fn table(&self) -> MutexGuard<'_, LockTable<J>> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transactions::next_step::JobMode;

    struct TestLockRequest(u64, Vec<Key>, JobMode);

    impl LockRequest for TestLockRequest {
        fn id(&self) -> u64 {
            self.0
        }

        fn keys(&self) -> impl Iterator<Item = &Key> {
            self.1.iter()
        }

        fn mode(&self) -> JobMode {
            self.2
        }
    }

    fn keys(names: &str) -> Vec<Key> {
        names.split(' ').map(|name| Key::new(name).unwrap()).collect()
    }

    /// Creates locks in which `held` is locked and the given jobs are waiting. The jobs are
    /// numbered from 0.
    fn locks(held: &str, waiting: &[(&str, JobMode)]) -> KeyLocks<TestLockRequest> {
        let locks = KeyLocks::default();
        assert!(locks.try_lock(&keys(held)));
        for (names, mode) in waiting {
            let outcome = locks.lock(TestLockRequest(locks.next_id(), keys(names), *mode));
            assert!(matches!(outcome, LockOutcome::Queued), "{names}");
        }
        locks
    }

    fn ids(bundles: &[Vec<TestLockRequest>]) -> Vec<Vec<u64>> {
        bundles.iter().map(|bundle| bundle.iter().map(LockRequest::id).collect()).collect()
    }

    #[test]
    fn jobs_that_share_a_key_keep_their_order_and_leave_the_queue_together() {
        let locks =
            locks("a b", &["a", "a", "a b", "a c", "c"].map(|names| (names, JobMode::Quick)));
        assert_eq!(
            ids(&locks.unlock(&keys("a"))),
            [[0, 1]],
            "the other jobs should stay queued after the job that waits for b"
        );
        assert!(locks.unlock(&keys("b")).is_empty());
        assert_eq!(ids(&locks.unlock(&keys("a"))), [[2, 3, 4]]);
        assert!(locks.is_any_held(keys("c").iter()));
        assert!(locks.unlock(&keys("a b c")).is_empty());
        assert!(!locks.is_any_held(keys("a b c").iter()));
    }

    #[test]
    fn job_that_must_run_singly_leaves_the_queue_in_its_own_list() {
        let waiting = [
            ("a", JobMode::Trial),
            ("b", JobMode::Quick),
            ("a", JobMode::Thread),
            ("c", JobMode::Alone),
            ("c", JobMode::Quick),
        ];
        assert_eq!(ids(&locks("a b c", &waiting).unlock(&keys("a b c"))), [vec![0, 1, 2], vec![3]]);
    }

    #[test]
    fn withdrawing_a_job_starts_the_jobs_that_waited_only_for_it() {
        let locks = locks("a", &[("a b", JobMode::Quick), ("b", JobMode::Quick)]);
        assert!(!locks.try_lock(&keys("b")), "a job is waiting for b");
        assert!(locks.try_become_watcher() && !locks.try_become_watcher());
        let QueueCheck::Checked { overdue, ready } = locks.remove_overdue(|job| job.0 == 0) else {
            panic!("two jobs are waiting");
        };
        assert_eq!(ids(&ready), [[1]]);
        assert!(matches!(locks.remove_overdue(|_| true), QueueCheck::Empty), "the job is running");
        assert_eq!(ids(&[overdue]), [[0]]);
        assert!(locks.try_become_watcher(), "an empty queue ends the watch");
    }

    #[test]
    fn plain_write_waits_only_for_the_current_holder() {
        let locks = locks("a", &[("a b", JobMode::Quick)]);
        let [release] = locks.releases_of(keys("a b c").iter()).try_into().unwrap();
        assert!(!release.is_cancelled());
        assert_eq!(ids(&locks.unlock(&keys("a"))), [[0]]);
        assert!(release.is_cancelled());
    }

    #[test]
    fn requeued_job_runs_before_later_jobs() {
        let locks = locks("a", &[("a", JobMode::Alone), ("a", JobMode::Alone)]);
        assert!(locks.requeue(locks.unlock(&keys("a")).remove(0)).is_empty());
        assert_eq!(ids(&locks.unlock(&keys("a"))), [[0]]);
    }
}
