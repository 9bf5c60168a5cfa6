//! Key locks. Transactions on the same node that share a key wait for each other instead of
//! conflicting. When a key is released, all transactions that have waited for it leave the queue
//! together.
//!
//! Queues chosen by a key's hash would not be enough, because transactions with several keys must
//! wait for each other if they share any one of them.
//!
//! A *job* is one transaction. It acquires all of its keys at once and never overtakes an earlier
//! job that shares a key. A method that returns jobs has already locked their keys, so the caller
//! must run each returned list as a *bundle* and then call `unlock`. For example, while `a` is
//! held, a job for `a` and `b` waits, and so does a later job for only `b`. Unlocking `a` returns
//! both jobs in one list.
//!
//! A *plain write* is a write outside a transaction. It takes no locks, and only waits for the
//! current holders of its keys (`releases_of`).

use std::{
    collections::VecDeque,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use foldhash::{HashMap, HashMapExt, HashSet, HashSetExt};
use kvstore_types::Key;
use tokio_util::sync::CancellationToken;

use super::next_step::JobMode;
use crate::limits::BUNDLE_KEYS_MAX;

/// A job that can wait for key locks.
pub(super) trait LockRequest {
    /// Returns the job's ID from [`KeyLocks::next_id`], which determines its position in the queue.
    fn id(&self) -> u64;
    fn keys(&self) -> impl Iterator<Item = &Key>;
    fn mode(&self) -> JobMode;
}

/// The locks that transactions hold or wait for. The queue's length is bounded only by admission
/// control.
pub(super) struct KeyLocks<J> {
    table: Mutex<LockTable<J>>,
    /// Lets plain writes skip the mutex while no transaction is running.
    is_in_use: AtomicBool,
    /// Whether a task is checking the queue for overdue jobs.
    is_watched: AtomicBool,
    next_id: AtomicU64,
}

struct LockTable<J> {
    held: HashSet<Key>,
    /// The number of times that each key occurs in `waiting`.
    awaited: HashMap<Key, usize>,
    waiting: VecDeque<J>,
    /// The signal for each held key that a plain write is waiting for.
    releases: HashMap<Key, CancellationToken>,
}

impl<J> Default for KeyLocks<J> {
    fn default() -> Self {
        let table = LockTable {
            held: HashSet::new(),
            awaited: HashMap::new(),
            waiting: VecDeque::new(),
            releases: HashMap::new(),
        };
        Self {
            table: Mutex::new(table),
            is_in_use: AtomicBool::new(false),
            is_watched: AtomicBool::new(false),
            next_id: AtomicU64::new(0),
        }
    }
}

impl<J: LockRequest> KeyLocks<J> {
    pub(super) fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Locks a job's keys and returns the job. If a key is not free, queues the job and returns
    /// `None`.
    pub(super) fn lock(&self, job: J) -> Option<J> {
        let mut table = self.table();
        self.is_in_use.store(true, Ordering::Relaxed);

        if job.keys().any(|key| table.is_held_or_awaited(key)) {
            table.enqueue(job);
            return None;
        }

        table.held.extend(job.keys().cloned());
        Some(job)
    }

    /// Locks more keys for a running bundle, unless another job holds or awaits one of them.
    pub(super) fn try_lock(&self, keys: &[Key]) -> bool {
        let mut table = self.table();
        let is_free = !keys.iter().any(|key| table.is_held_or_awaited(key));
        if is_free {
            table.held.extend(keys.iter().cloned());
            self.is_in_use.store(true, Ordering::Relaxed);
        }
        is_free
    }

    /// Puts jobs back at their original position in the queue. Returns the jobs that can start.
    pub(super) fn requeue(&self, jobs: Vec<J>) -> Vec<Vec<J>> {
        let mut table = self.table();
        for job in jobs {
            table.enqueue(job);
        }
        self.ready_lists(&mut table)
    }

    /// Call this after queuing a job. If it returns `true`, the caller must call [`Self::withdraw`]
    /// regularly until that returns `None`.
    pub(super) fn begin_watch(&self) -> bool {
        !self.is_watched.swap(true, Ordering::Relaxed)
    }

    /// Moves the overdue jobs to `withdrawn`, and returns the jobs that can start without them.
    /// Returns `None` if the queue is empty, which ends the watch that `begin_watch` has started.
    pub(super) fn withdraw(
        &self,
        mut is_overdue: impl FnMut(&mut J) -> bool,
        withdrawn: &mut Vec<J>,
    ) -> Option<Vec<Vec<J>>> {
        let mut table = self.table();
        if table.waiting.is_empty() {
            // The mutex orders this before the next job's call of `begin_watch`.
            self.is_watched.store(false, Ordering::Relaxed);
            return None;
        }

        for mut job in std::mem::take(&mut table.waiting) {
            if is_overdue(&mut job) {
                for key in job.keys() {
                    table.stop_awaiting(key);
                }
                withdrawn.push(job);
            } else {
                table.waiting.push_back(job);
            }
        }

        Some(if withdrawn.is_empty() { Vec::new() } else { self.ready_lists(&mut table) })
    }

    /// Unlocks keys and returns the jobs that have acquired their locks as a result. The lists
    /// share no keys.
    pub(super) fn unlock(&self, keys: &[Key]) -> Vec<Vec<J>> {
        let mut table = self.table();
        for key in keys {
            table.held.remove(key);
        }

        table.signal_releases(keys);

        if keys.iter().any(|key| table.awaited.contains_key(key)) {
            return self.ready_lists(&mut table);
        }
        self.is_in_use.store(!table.held.is_empty(), Ordering::Relaxed);
        Vec::new()
    }

    /// Returns whether a transaction holds any of these keys. This is only a hint, because
    /// correctness depends on the commit's conditions.
    pub(super) fn is_any_held<'a>(&self, mut keys: impl Iterator<Item = &'a Key>) -> bool {
        if !self.is_in_use.load(Ordering::Relaxed) {
            return false;
        }

        let table = self.table();
        keys.any(|key| table.held.contains(key))
    }

    /// Returns a token for each of these keys that is held. It is canceled when the current holder
    /// unlocks the key, even if another bundle then takes over.
    pub(super) fn releases_of<'a>(
        &self,
        keys: impl Iterator<Item = &'a Key>,
    ) -> Vec<CancellationToken> {
        if !self.is_in_use.load(Ordering::Relaxed) {
            return Vec::new();
        }

        let LockTable { held, releases, .. } = &mut *self.table();
        let locked = keys.filter(|key| held.contains(*key));
        locked.map(|key| releases.entry(key.clone()).or_default().clone()).collect()
    }

    /// Dequeues and locks all waiting jobs that can start.
    fn ready_lists(&self, table: &mut LockTable<J>) -> Vec<Vec<J>> {
        let mut lists = Vec::new();
        loop {
            let list = table.take_ready();
            if list.is_empty() {
                break;
            }
            lists.push(list);
        }

        self.is_in_use.store(!table.held.is_empty(), Ordering::Relaxed);
        lists
    }

    fn table(&self) -> MutexGuard<'_, LockTable<J>> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<J: LockRequest> LockTable<J> {
    fn is_held_or_awaited(&self, key: &Key) -> bool {
        self.held.contains(key) || self.awaited.contains_key(key)
    }

    /// Wakes the plain writes that are waiting for these keys.
    fn signal_releases(&mut self, keys: &[Key]) {
        if self.releases.is_empty() {
            return;
        }

        for key in keys {
            if let Some(release) = self.releases.remove(key) {
                release.cancel();
            }
        }
    }

    fn enqueue(&mut self, job: J) {
        for key in job.keys() {
            *self.awaited.entry(key.clone()).or_default() += 1;
        }

        let position = self.waiting.partition_point(|earlier| earlier.id() < job.id());
        self.waiting.insert(position, job);
    }

    fn stop_awaiting(&mut self, key: &Key) {
        match self.awaited.get_mut(key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                self.awaited.remove(key);
            }
        }
    }

    /// Dequeues and locks the next list of waiting jobs whose keys are free. A job never overtakes
    /// an earlier job that shares a key with it.
    fn take_ready(&mut self) -> Vec<J> {
        let ready = self.dequeue_ready();
        for key in ready.iter().flat_map(LockRequest::keys) {
            self.stop_awaiting(key);
            // Jobs can share a key, and the check avoids cloning it for each of them.
            if !self.held.contains(key) {
                self.held.insert(key.clone());
            }
        }
        ready
    }

    /// Removes as many jobs with free keys from the queue as may share one bundle.
    fn dequeue_ready(&mut self) -> Vec<J> {
        let mut ready = Vec::new();
        let mut ready_key_count = 0;
        let mut is_exclusive = false;
        // The keys of the earlier jobs that stay in the queue.
        let mut blocked = HashSet::new();

        for job in std::mem::take(&mut self.waiting) {
            let key_count = job.keys().count();
            let runs_alone = job.mode() == JobMode::Alone;
            let may_join =
                !is_exclusive && !runs_alone && ready_key_count + key_count <= BUNDLE_KEYS_MAX;
            let fits = ready.is_empty() || may_join;

            if fits && !job.keys().any(|key| self.held.contains(key) || blocked.contains(key)) {
                ready_key_count += key_count;
                is_exclusive = runs_alone;
                ready.push(job);
            } else {
                blocked.extend(job.keys().cloned());
                self.waiting.push_back(job);
            }
        }
        ready
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            assert!(
                locks.lock(TestLockRequest(locks.next_id(), keys(names), *mode)).is_none(),
                "{names}"
            );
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
        assert!(locks.begin_watch() && !locks.begin_watch());
        let mut withdrawn = Vec::new();
        assert_eq!(ids(&locks.withdraw(|job| job.0 == 0, &mut withdrawn).unwrap()), [[1]]);
        assert!(locks.withdraw(|_| true, &mut withdrawn).is_none(), "the job is running");
        assert_eq!(ids(&[withdrawn]), [[0]]);
        assert!(locks.begin_watch(), "an empty queue ends the watch");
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
