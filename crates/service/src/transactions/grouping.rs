//! Decides which jobs run as one group.
//!
//! Reading, committing and waiting for the store cost much more than a typical transaction itself.
//! Short jobs that are ready at the same time therefore form one group, even if they share no keys.

use std::collections::BTreeMap;

use foldhash::{HashMap, HashMapExt};
use kvstore_storage::WriteSize;
use kvstore_types::WriteBatch;

use super::{
    job::TransactionJob,
    key_locks::LockRequest,
    next_step::{GroupKind, JobMode},
};
use crate::limits::COMBINED_STEPS_MAX;

/// Forms the groups of jobs that have left the lock queue together. Only jobs that are expected to
/// be short share a group with jobs for other keys, and only if `may_combine` is set.
pub(super) fn group_released(
    jobs: Vec<TransactionJob>,
    may_combine: bool,
) -> Vec<(GroupKind, Vec<TransactionJob>)> {
    let is_short = |job: &TransactionJob| job.mode() <= JobMode::Trial;
    let (mut groups, mut combined, mut total) = (Vec::new(), Vec::new(), 0);
    for jobs in split_by_keys(jobs) {
        let steps: usize = jobs.iter().map(steps_of).sum();
        if may_combine && jobs.iter().all(is_short) && steps <= COMBINED_STEPS_MAX {
            total += steps;
            if total <= COMBINED_STEPS_MAX
                && let Some((kind, earlier)) = combined.last_mut()
            {
                *kind = GroupKind::Combined;
                Vec::extend(earlier, jobs);
            } else {
                combined.push((GroupKind::Queued, jobs));
                total = steps;
            }
        } else {
            groups.push((GroupKind::Queued, jobs));
        }
    }

    groups.append(&mut combined);
    groups
}

/// Removes the next combined group from jobs that have arrived together and share no keys.
pub(super) fn take_combined(jobs: &mut Vec<TransactionJob>) -> Vec<TransactionJob> {
    let mut steps = 0;
    let fits = |job: &&TransactionJob| {
        steps += steps_of(job);
        steps <= COMBINED_STEPS_MAX
    };
    let count = jobs.iter().rev().take_while(fits).count().max(1);
    jobs.split_off(jobs.len().saturating_sub(count))
}

/// Returns whether the batch of a combined group has a larger size class than one of its jobs. That
/// job would then wait behind bulk writes only because of an unrelated command.
pub(super) fn delays_smaller_job(batch: &WriteBatch, jobs: &[TransactionJob]) -> bool {
    let shared_size = WriteSize::of_cost(WriteSize::cost(batch, batch.weight()) / jobs.len());
    if shared_size == WriteSize::Small {
        return false;
    }

    let costs: HashMap<_, _> =
        batch.items().iter().map(|item| (&item.key, WriteSize::item_cost(item))).collect();
    jobs.iter().any(|job| {
        let own_cost = job.keys().filter_map(|key| costs.get(key)).sum();
        WriteSize::of_cost(own_cost) < shared_size
    })
}

fn steps_of(job: &TransactionJob) -> usize {
    job.spec.steps.max(job.spec.keys.len())
}

/// Divides jobs into as many lists as possible that share no keys. Each list keeps its order.
pub(super) fn split_by_keys<J: LockRequest>(jobs: Vec<J>) -> Vec<Vec<J>> {
    // A union-find forest, in which the root of each list is its first job.
    let mut parents = Vec::from_iter(0..jobs.len());
    let root = |parents: &[usize], mut index: usize| {
        while let Some(&parent) = parents.get(index).filter(|parent| **parent != index) {
            index = parent;
        }
        index
    };
    let mut first_users = HashMap::new();
    for (index, job) in jobs.iter().enumerate() {
        for key in job.keys() {
            let first = *first_users.entry(key).or_insert(index);
            let (a, b) = (root(&parents, first), root(&parents, index));
            parents.get_mut(a.max(b)).into_iter().for_each(|parent| *parent = a.min(b));
        }
    }

    let mut lists = BTreeMap::<_, Vec<J>>::new();
    for (index, job) in jobs.into_iter().enumerate() {
        lists.entry(root(&parents, index)).or_default().push(job);
    }
    lists.into_values().collect()
}

#[cfg(test)]
mod tests {
    use kvstore_types::Key;
    use proptest::prelude::*;

    use super::*;

    impl LockRequest for (u64, Vec<Key>) {
        fn id(&self) -> u64 {
            self.0
        }

        fn keys(&self) -> impl Iterator<Item = &Key> {
            self.1.iter()
        }

        fn mode(&self) -> JobMode {
            JobMode::Quick
        }
    }

    proptest! {
        #[test]
        fn lists_are_connected_disjoint_and_in_order(
            names in prop::collection::vec(prop::collection::vec("[a-p]", 0..4), 0..14),
        ) {
            let keys = |names: &Vec<String>| names.iter().map(|it| Key::new(it).unwrap()).collect();
            let lists = split_by_keys(Vec::from_iter((0..).zip(names.iter().map(keys))));
            let share_key = |a: &(u64, Vec<Key>), b: &(u64, Vec<Key>)| a.keys().any(|key| b.1.contains(key));
            prop_assert_eq!(lists.iter().flatten().count(), names.len());
            for list in &lists {
                let mut reached = vec![&list[0]];
                while let Some(next) = lists.iter().flatten().find(|job| {
                    !reached.contains(job) && reached.iter().any(|other| share_key(job, other))
                }) {
                    reached.push(next);
                }
                reached.sort();
                prop_assert_eq!(reached, Vec::from_iter(list));
            }
        }
    }
}
