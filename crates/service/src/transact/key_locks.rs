//! Key locks with group commit: transactions of one node that share a key wait for each other instead of conflicting, and all that a
//! release sets free run as one group. It knows a transaction by its keys alone.

use std::{
    collections::{HashMap, HashSet, VecDeque},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use kvstore_types::Key;

use crate::limits::GROUP_KEYS_MAX;

/// What waits for keys.
pub(super) trait Locker {
    fn keys(&self) -> impl Iterator<Item = &Key>;
}

/// The keys that transactions hold or wait for. The queue is as long as admission control lets it get.
pub(super) struct KeyLocks<J> {
    table: Mutex<LockTable<J>>,
    /// Spares plain writes the mutex while no transaction runs.
    is_in_use: AtomicBool,
}

struct LockTable<J> {
    held: HashSet<Key>,
    /// How often each key occurs in `waiting`.
    awaited: HashMap<Key, usize>,
    waiting: VecDeque<J>,
}

impl<J> Default for KeyLocks<J> {
    fn default() -> Self {
        let table = LockTable { held: HashSet::new(), awaited: HashMap::new(), waiting: VecDeque::new() };
        Self { table: Mutex::new(table), is_in_use: AtomicBool::new(false) }
    }
}

impl<J: Locker> KeyLocks<J> {
    /// Locks the keys of a job and gives it back, or queues it.
    pub(super) fn lock(&self, job: J) -> Option<J> {
        let mut table = self.table();
        self.is_in_use.store(true, Ordering::Relaxed);
        if !job.keys().any(|key| table.has(key)) {
            table.held.extend(job.keys().cloned());
            return Some(job);
        }
        job.keys().for_each(|key| *table.awaited.entry(key.clone()).or_default() += 1);
        table.waiting.push_back(job);
        None
    }

    /// Unlocks keys, and gives the groups that hold their keys from now on.
    pub(super) fn unlock(&self, keys: &[Key]) -> Vec<Vec<J>> {
        let mut table = self.table();
        keys.iter().for_each(|key| drop(table.held.take(key)));
        let is_awaited = keys.iter().any(|key| table.awaited.contains_key(key));
        let groups = std::iter::from_fn(|| is_awaited.then(|| table.next_group()).filter(|group| !group.is_empty())).collect();
        self.is_in_use.store(!table.held.is_empty(), Ordering::Relaxed);
        groups
    }

    /// Whether a transaction holds or awaits one of these keys. A hint: the commit's conditions decide.
    pub(super) fn has_any<'a>(&self, mut keys: impl Iterator<Item = &'a Key>) -> bool {
        self.is_in_use.load(Ordering::Relaxed) && {
            let table = self.table();
            keys.any(|key| table.has(key))
        }
    }

    fn table(&self) -> MutexGuard<'_, LockTable<J>> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<J: Locker> LockTable<J> {
    fn has(&self, key: &Key) -> bool {
        self.held.contains(key) || self.awaited.contains_key(key)
    }

    /// The waiting jobs whose keys are free, in their order. None passes an earlier one that shares a key with it.
    fn next_group(&mut self) -> Vec<J> {
        let (mut group, mut size, mut blocked) = (Vec::new(), 0, HashSet::new());
        for job in std::mem::take(&mut self.waiting) {
            let keys = job.keys().count();
            let fits = group.is_empty() || size + keys <= GROUP_KEYS_MAX;
            if fits && !job.keys().any(|key| self.held.contains(key) || blocked.contains(key)) {
                size += keys;
                group.push(job);
            } else {
                blocked.extend(job.keys().cloned());
                self.waiting.push_back(job);
            }
        }
        for key in group.iter().flat_map(Locker::keys) {
            self.held.insert(key.clone());
            match self.awaited.get_mut(key) {
                Some(count @ 2..) => *count -= 1,
                _ => drop(self.awaited.remove(key)),
            }
        }
        group
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Locker for Vec<Key> {
        fn keys(&self) -> impl Iterator<Item = &Key> {
            self.iter()
        }
    }

    fn keys(names: &str) -> Vec<Key> {
        names.split(' ').map(|name| Key::new(name).unwrap()).collect()
    }

    #[test]
    fn jobs_that_share_a_key_keep_their_order_and_run_as_one_group() {
        let locks = KeyLocks::default();
        assert!(locks.lock(keys("a")).is_some() && locks.lock(keys("b")).is_some());
        for job in ["a", "a", "a b", "a c", "c"] {
            assert_eq!(locks.lock(keys(job)), None, "{job}");
        }
        assert_eq!(locks.unlock(&keys("a")), [[keys("a"), keys("a")]], "the others are behind the one that waits for b");
        assert!(locks.unlock(&keys("b")).is_empty());
        assert_eq!(locks.unlock(&keys("a")), [[keys("a b"), keys("a c"), keys("c")]]);
        assert!(locks.has_any(keys("c").iter()));
        assert!(locks.unlock(&keys("a b c")).is_empty());
        assert!(!locks.has_any(keys("a b c").iter()));
    }
}
