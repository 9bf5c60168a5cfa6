//! Groups transactions (*jobs*) that are connected by shared keys, so that each group can run as
//! its own bundle.

use std::collections::BTreeMap;

use foldhash::{HashMap, HashMapExt};

use super::key_locks::LockRequest;

/// Divides jobs into as many lists as possible that share no keys. Each list keeps its order.
pub(super) fn split_by_keys<J: LockRequest>(jobs: Vec<J>) -> Vec<Vec<J>> {
    // A union-find forest of job indexes. Each job starts as its own root, and the root of a list
    // is its first job.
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

#[cfg(test)]
mod tests {
    use kvstore_types::Key;
    use proptest::prelude::*;

    use super::*;
    use crate::transactions::next_step::JobMode;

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
