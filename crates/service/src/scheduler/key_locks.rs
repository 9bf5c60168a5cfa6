//! Key locks, which make a node's transactions on the same key wait for each other instead of
//! conflicting. Queues chosen by a key's hash would not be enough, because a transaction can have
//! several keys.
//!
//! A transaction gets all of its keys at once, and never overtakes an earlier transaction that
//! shares a key. For example, while `a` is locked, a transaction for `a` and `b` waits, and so does
//! a later transaction for only `b`. Unlocking `a` returns both transactions as one list.
//!
//! A *plain write* is a write outside a transaction. It takes no locks, and only waits for the
//! current holders of its keys.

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

use super::transaction::SchedulingMode;
use crate::limits::GROUP_KEYS_MAX;

/// A transaction that can wait for key locks.
pub(super) trait LockRequest {
    /// Returns the transaction's ID from `KeyLocks::next_id`, which determines its position in the
    /// queue.
    fn id(&self) -> u64;
    fn keys(&self) -> impl Iterator<Item = &Key>;
    fn mode(&self) -> SchedulingMode;
}

/// The locks that transactions hold or wait for. The queue's length is bounded only by admission
/// control.
pub(super) struct KeyLocks<J> {
    table: Mutex<LockTable<J>>,
    /// Lets plain writes skip the mutex while no transaction is running.
    is_in_use: AtomicBool,
    /// Whether a task is checking the queue for overdue transactions.
    has_watcher: AtomicBool,
    next_id: AtomicU64,
}

/// Lists of transactions that have left the queue and now hold their locks. The caller must run
/// each list and then unlock its keys. The lists share no keys.
pub(super) type ReadyLists<J> = Vec<Vec<J>>;

pub(super) enum LockOutcome<J> {
    /// The transaction holds its locks. The caller must run it and then unlock its keys.
    Acquired(J),
    /// The transaction waits in the queue, and will be returned in [`ReadyLists`].
    Queued,
}

/// The result of checking the queue for overdue transactions.
pub(super) enum QueueCheck<J> {
    /// The queue is empty, so it no longer has a watcher.
    Empty,
    /// The `overdue` transactions have been removed, and the `ready` transactions have waited only
    /// for them.
    Checked { overdue: Vec<J>, ready: ReadyLists<J> },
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

    /// Locks a transaction's keys if all of them are free, and queues the transaction otherwise.
    pub(super) fn lock(&self, transaction: J) -> LockOutcome<J> {
        let mut table = self.table();
        self.is_in_use.store(true, Ordering::Relaxed);

        if transaction.keys().all(|key| table.is_free(key)) {
            table.lock(transaction.keys());
            LockOutcome::Acquired(transaction)
        } else {
            table.enqueue(transaction);
            LockOutcome::Queued
        }
    }

    /// Locks more keys for a running transaction if all of them are free, and returns whether they
    /// were.
    pub(super) fn try_lock(&self, keys: &[Key]) -> bool {
        let mut table = self.table();
        let are_free = keys.iter().all(|key| table.is_free(key));
        if are_free {
            table.lock(keys.iter());
            self.is_in_use.store(true, Ordering::Relaxed);
        }
        are_free
    }

    pub(super) fn unlock(&self, keys: &[Key]) -> ReadyLists<J> {
        let mut table = self.table();
        table.unlock(keys);

        if keys.iter().any(|key| table.has_waiters(key)) {
            return self.lock_ready_lists(&mut table);
        }
        self.is_in_use.store(table.has_locks(), Ordering::Relaxed);
        Vec::new()
    }

    /// Puts transactions back at their original position in the queue.
    pub(super) fn requeue(&self, transactions: Vec<J>) -> ReadyLists<J> {
        let mut table = self.table();
        for transaction in transactions {
            table.enqueue(transaction);
        }
        self.lock_ready_lists(&mut table)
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
            // The mutex orders this before the next transaction's call of `try_become_watcher`.
            self.has_watcher.store(false, Ordering::Relaxed);
            return QueueCheck::Empty;
        }

        let overdue = table.dequeue_if(is_overdue);
        let ready = if overdue.is_empty() { Vec::new() } else { self.lock_ready_lists(&mut table) };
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

    /// Returns a token for each of these keys that is locked, on which a plain write can wait. It
    /// is canceled when the current holder unlocks the key, even if another transaction then takes
    /// over.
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

    /// Dequeues all waiting transactions that can start, and locks their keys.
    fn lock_ready_lists(&self, table: &mut LockTable<J>) -> ReadyLists<J> {
        let mut lists = Vec::new();
        loop {
            let list = table.lock_next_list();
            if list.is_empty() {
                break;
            }
            lists.push(list);
        }

        self.is_in_use.store(table.has_locks(), Ordering::Relaxed);
        lists
    }

    fn table(&self) -> MutexGuard<'_, LockTable<J>> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The locked keys, and the queue of the transactions that wait for them.
struct LockTable<J> {
    locked: HashSet<Key>,
    /// The waiting transactions, in the order of their IDs.
    queue: VecDeque<J>,
    /// The number of times that each key occurs in `queue`.
    waiter_counts: HashMap<Key, usize>,
    /// The signal for each locked key that a write outside a transaction is waiting for.
    unlock_signals: HashMap<Key, CancellationToken>,
}

impl<J> Default for LockTable<J> {
    fn default() -> Self {
        Self {
            locked: HashSet::new(),
            queue: VecDeque::new(),
            waiter_counts: HashMap::new(),
            unlock_signals: HashMap::new(),
        }
    }
}

impl<J: LockRequest> LockTable<J> {
    fn has_locks(&self) -> bool {
        !self.locked.is_empty()
    }

    fn is_queue_empty(&self) -> bool {
        self.queue.is_empty()
    }

    fn is_locked(&self, key: &Key) -> bool {
        self.locked.contains(key)
    }

    fn has_waiters(&self, key: &Key) -> bool {
        self.waiter_counts.contains_key(key)
    }

    /// Returns whether a new transaction may lock this key without overtaking another transaction.
    fn is_free(&self, key: &Key) -> bool {
        !self.is_locked(key) && !self.has_waiters(key)
    }

    fn lock<'a>(&mut self, keys: impl Iterator<Item = &'a Key>) {
        self.locked.extend(keys.cloned());
    }

    /// Unlocks keys, and fires their unlock signals.
    fn unlock(&mut self, keys: &[Key]) {
        for key in keys {
            self.locked.remove(key);
        }

        if self.unlock_signals.is_empty() {
            return;
        }
        for key in keys {
            if let Some(signal) = self.unlock_signals.remove(key) {
                signal.cancel();
            }
        }
    }

    /// Returns a token that is canceled when the key is unlocked, or `None` if it is not locked.
    fn unlock_signal(&mut self, key: &Key) -> Option<CancellationToken> {
        if !self.is_locked(key) {
            return None;
        }
        Some(self.unlock_signals.entry(key.clone()).or_default().clone())
    }

    fn enqueue(&mut self, transaction: J) {
        for key in transaction.keys() {
            *self.waiter_counts.entry(key.clone()).or_default() += 1;
        }

        let position = self.queue.partition_point(|earlier| earlier.id() < transaction.id());
        self.queue.insert(position, transaction);
    }

    /// Removes the transactions that satisfy `predicate` from the queue, and returns them.
    fn dequeue_if(&mut self, mut predicate: impl FnMut(&mut J) -> bool) -> Vec<J> {
        let mut removed = Vec::new();
        for mut transaction in std::mem::take(&mut self.queue) {
            if predicate(&mut transaction) {
                for key in transaction.keys() {
                    self.remove_waiter(key);
                }
                removed.push(transaction);
            } else {
                self.queue.push_back(transaction);
            }
        }
        removed
    }

    /// Dequeues as many transactions as can start together, and locks their keys.
    fn lock_next_list(&mut self) -> Vec<J> {
        let transactions = self.dequeue_next_list();
        for key in transactions.iter().flat_map(LockRequest::keys) {
            self.remove_waiter(key);
            // Transactions can share a key, and the check avoids cloning it for each of them.
            if !self.locked.contains(key) {
                self.locked.insert(key.clone());
            }
        }
        transactions
    }

    fn dequeue_next_list(&mut self) -> Vec<J> {
        let mut list = ReadyList { transactions: Vec::new(), key_count: 0 };
        // The keys of the earlier transactions that stay in the queue, which must not be overtaken.
        let mut skipped_keys = HashSet::new();

        for transaction in std::mem::take(&mut self.queue) {
            let can_start = list.has_room_for(&transaction)
                && !transaction.keys().any(|key| self.is_locked(key) || skipped_keys.contains(key));
            if can_start {
                list.push(transaction);
            } else {
                skipped_keys.extend(transaction.keys().cloned());
                self.queue.push_back(transaction);
            }
        }
        list.transactions
    }

    fn remove_waiter(&mut self, key: &Key) {
        match self.waiter_counts.get_mut(key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                self.waiter_counts.remove(key);
            }
        }
    }
}

/// Transactions that leave the queue together.
struct ReadyList<J> {
    transactions: Vec<J>,
    key_count: usize,
}

impl<J: LockRequest> ReadyList<J> {
    fn has_room_for(&self, transaction: &J) -> bool {
        let Some(first) = self.transactions.first() else { return true };
        if first.mode() == SchedulingMode::Alone || transaction.mode() == SchedulingMode::Alone {
            return false;
        }
        self.key_count + transaction.keys().count() <= GROUP_KEYS_MAX
    }

    fn push(&mut self, transaction: J) {
        self.key_count += transaction.keys().count();
        self.transactions.push(transaction);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct TestLockRequest(u64, Vec<Key>, SchedulingMode);

    impl LockRequest for TestLockRequest {
        fn id(&self) -> u64 {
            self.0
        }

        fn keys(&self) -> impl Iterator<Item = &Key> {
            self.1.iter()
        }

        fn mode(&self) -> SchedulingMode {
            self.2
        }
    }

    fn keys(names: &str) -> Vec<Key> {
        names.split(' ').map(|name| Key::new(name).unwrap()).collect()
    }

    /// Creates locks in which `held` is locked and the given transactions are waiting. The
    /// transactions are numbered from 0.
    fn locks(held: &str, waiting: &[(&str, SchedulingMode)]) -> KeyLocks<TestLockRequest> {
        let locks = KeyLocks::default();
        assert!(locks.try_lock(&keys(held)));
        for (names, mode) in waiting {
            let outcome = locks.lock(TestLockRequest(locks.next_id(), keys(names), *mode));
            assert!(matches!(outcome, LockOutcome::Queued), "{names}");
        }
        locks
    }

    fn ids(groups: &[Vec<TestLockRequest>]) -> Vec<Vec<u64>> {
        groups.iter().map(|group| group.iter().map(LockRequest::id).collect()).collect()
    }

    #[test]
    fn transactions_that_share_a_key_keep_their_order_and_leave_the_queue_together() {
        let locks = locks(
            "a b",
            &["a", "a", "a b", "a c", "c"].map(|names| (names, SchedulingMode::Quick)),
        );
        assert_eq!(
            ids(&locks.unlock(&keys("a"))),
            [[0, 1]],
            "the other transactions should stay queued after the transaction that waits for b"
        );
        assert!(locks.unlock(&keys("b")).is_empty());
        assert_eq!(ids(&locks.unlock(&keys("a"))), [[2, 3, 4]]);
        assert!(locks.is_any_held(keys("c").iter()));
        assert!(locks.unlock(&keys("a b c")).is_empty());
        assert!(!locks.is_any_held(keys("a b c").iter()));
    }

    #[test]
    fn transaction_that_must_run_singly_leaves_the_queue_in_its_own_list() {
        let waiting = [
            ("a", SchedulingMode::Trial),
            ("b", SchedulingMode::Quick),
            ("a", SchedulingMode::Thread),
            ("c", SchedulingMode::Alone),
            ("c", SchedulingMode::Quick),
        ];
        assert_eq!(ids(&locks("a b c", &waiting).unlock(&keys("a b c"))), [vec![0, 1, 2], vec![3]]);
    }

    #[test]
    fn withdrawing_a_transaction_starts_the_transactions_that_waited_only_for_it() {
        let locks = locks("a", &[("a b", SchedulingMode::Quick), ("b", SchedulingMode::Quick)]);
        assert!(!locks.try_lock(&keys("b")), "a transaction is waiting for b");
        assert!(locks.try_become_watcher() && !locks.try_become_watcher());
        let QueueCheck::Checked { overdue, ready } =
            locks.remove_overdue(|transaction| transaction.0 == 0)
        else {
            panic!("two transactions are waiting");
        };
        assert_eq!(ids(&ready), [[1]]);
        assert!(
            matches!(locks.remove_overdue(|_| true), QueueCheck::Empty),
            "the transaction is running"
        );
        assert_eq!(ids(&[overdue]), [[0]]);
        assert!(locks.try_become_watcher(), "an empty queue ends the watch");
    }

    #[test]
    fn plain_write_waits_only_for_the_current_holder() {
        let locks = locks("a", &[("a b", SchedulingMode::Quick)]);
        let [release] = locks.releases_of(keys("a b c").iter()).try_into().unwrap();
        assert!(!release.is_cancelled());
        assert_eq!(ids(&locks.unlock(&keys("a"))), [[0]]);
        assert!(release.is_cancelled());
    }

    #[test]
    fn requeued_transaction_runs_before_later_transactions() {
        let locks = locks("a", &[("a", SchedulingMode::Alone), ("a", SchedulingMode::Alone)]);
        assert!(locks.requeue(locks.unlock(&keys("a")).remove(0)).is_empty());
        assert_eq!(ids(&locks.unlock(&keys("a"))), [[0]]);
    }
}
