//! Decides which jobs run as one bundle.
//!
//! Reading, committing and waiting for the store cost much more than a typical transaction itself.
//! Short jobs that are ready at the same time therefore form one bundle, even if they share no keys.
//!
//! A *job* is one transaction, and a *bundle* is a list of jobs that share one commit. The jobs of
//! a `Queued` bundle are connected by shared keys, and a `Combined` bundle joins several unrelated
//! groups. The cost of a job is measured in *steps*, an estimate of its number of small operations.

use std::collections::BTreeMap;

use foldhash::{HashMap, HashMapExt};
use kvstore_storage::WriteSize;
use kvstore_types::WriteBatch;

use super::{
    job::TransactionJob,
    key_locks::LockRequest,
    next_step::{BundleKind, JobMode},
};
use crate::limits::COMBINED_STEPS_MAX;

/// Forms the bundles of jobs that have left the lock queue together. Only jobs that are expected to
/// be short share a bundle with jobs for other keys, and only if `may_combine` is set.
pub(super) fn bundle_released(
    jobs: Vec<TransactionJob>,
    may_combine: bool,
) -> Vec<(BundleKind, Vec<TransactionJob>)> {
    let mut bundles = Vec::new();
    let mut combined: Vec<(BundleKind, Vec<TransactionJob>)> = Vec::new();
    // The total cost of the last bundle in `combined`.
    let mut combined_steps = 0;

    for group in split_by_keys(jobs) {
        let steps: usize = group.iter().map(steps_of).sum();
        // The modes up to `Trial` run on an async worker, and the later ones need a thread.
        let is_short = group.iter().all(|job| job.mode() <= JobMode::Trial);
        let is_combinable = may_combine && is_short && steps <= COMBINED_STEPS_MAX;
        if !is_combinable {
            bundles.push((BundleKind::Queued, group));
            continue;
        }

        if combined_steps + steps <= COMBINED_STEPS_MAX
            && let Some((kind, earlier_jobs)) = combined.last_mut()
        {
            *kind = BundleKind::Combined;
            earlier_jobs.extend(group);
            combined_steps += steps;
        } else {
            // The bundle counts as combined only once a second group joins it.
            combined.push((BundleKind::Queued, group));
            combined_steps = steps;
        }
    }

    bundles.append(&mut combined);
    bundles
}

/// Removes the next combined bundle from jobs that have arrived together and share no keys.
pub(super) fn take_combined(jobs: &mut Vec<TransactionJob>) -> Vec<TransactionJob> {
    let mut steps = 0;
    let mut count = 0;
    for job in jobs.iter().rev() {
        steps += steps_of(job);
        if steps > COMBINED_STEPS_MAX {
            break;
        }
        count += 1;
    }

    // A job that exceeds the limit by itself runs alone.
    jobs.split_off(jobs.len().saturating_sub(count.max(1)))
}

/// Returns whether the batch of a combined bundle has a larger size class than one of its jobs. That
/// job would then wait behind bulk writes only because of an unrelated command.
pub(super) fn delays_smaller_job(batch: &WriteBatch, jobs: &[TransactionJob]) -> bool {
    // The store classifies a shared batch by its average cost per request.
    let average_cost = WriteSize::cost(batch, batch.weight()) / jobs.len();
    let shared_size = WriteSize::of_cost(average_cost);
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

/// Divides jobs into as many lists as possible that share no keys. Each list keeps its order.
pub(super) fn split_by_keys<J: LockRequest>(jobs: Vec<J>) -> Vec<Vec<J>> {
    // A union-find forest, in which the root of each list is its first job.
    let mut parents = Vec::from_iter(0..jobs.len());
    let mut first_users = HashMap::new();
    for (index, job) in jobs.iter().enumerate() {
        for key in job.keys() {
            let first_user = *first_users.entry(key).or_insert(index);
            join_lists(&mut parents, first_user, index);
        }
    }

    let mut lists = BTreeMap::<_, Vec<J>>::new();
    for (index, job) in jobs.into_iter().enumerate() {
        lists.entry(root_of(&parents, index)).or_default().push(job);
    }
    lists.into_values().collect()
}

/// Joins the lists of two jobs under the earlier of their roots.
fn join_lists(parents: &mut [usize], first: usize, second: usize) {
    let first_root = root_of(parents, first);
    let second_root = root_of(parents, second);
    if let Some(parent) = parents.get_mut(first_root.max(second_root)) {
        *parent = first_root.min(second_root);
    }
}

fn root_of(parents: &[usize], mut index: usize) -> usize {
    while let Some(&parent) = parents.get(index)
        && parent != index
    {
        index = parent;
    }
    index
}

fn steps_of(job: &TransactionJob) -> usize {
    job.spec.steps.max(job.spec.keys.len())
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
