//! Decides which transactions run as one group.
//!
//! Reading, committing and waiting for the store cost much more than a typical transaction itself.
//! Short transactions that are ready at the same time therefore form one group, even if they share
//! no keys. A pool of connections that update many different keys needs this.

use std::collections::BTreeMap;

use foldhash::{HashMap, HashMapExt};
use kvstore_storage::{Destination, Store, WriteSize};
use kvstore_types::WriteBatch;

use super::handover::Handover;
use crate::{
    limits::COMBINED_STEPS_MAX,
    scheduler::{
        key_locks::LockRequest,
        transaction::{BoxedTransaction, GroupKind},
    },
};

/// Forms the groups of transactions that have left the lock queue together. Only transactions that
/// are expected to be short share a group with transactions for other keys.
pub(super) fn group_released(
    transactions: Vec<BoxedTransaction>,
    store: &dyn Store,
    handover: &Handover,
) -> Vec<(GroupKind, Vec<BoxedTransaction>)> {
    let mut groups = Vec::new();
    let mut short_groups = ShortGroups::default();

    for connected in split_by_keys(transactions) {
        let steps: usize = connected.iter().map(steps_of).sum();
        let needs_thread = connected.iter().any(|transaction| transaction.mode().needs_thread());
        let is_short = !needs_thread && steps <= COMBINED_STEPS_MAX;

        // Only a remote store hands over pages. They are read on a blocking thread, which a combined
        // group cannot use. The queue of a shard combines its commits anyway.
        let destination = store.destination_of(connected.iter().flat_map(LockRequest::keys));
        if is_short && !handover.has_pages() && destination == Destination::Any {
            short_groups.add(connected, steps);
        } else {
            groups.push((GroupKind::Queued, connected));
        }
    }

    groups.append(&mut short_groups.groups);
    groups
}

/// Packs short lists of transactions into groups of at most [`COMBINED_STEPS_MAX`] steps.
#[derive(Default)]
struct ShortGroups {
    groups: Vec<(GroupKind, Vec<BoxedTransaction>)>,
    last_group_steps: usize,
}

impl ShortGroups {
    fn add(&mut self, connected: Vec<BoxedTransaction>, steps: usize) {
        let fits_last_group = self.last_group_steps + steps <= COMBINED_STEPS_MAX;
        if fits_last_group && let Some((kind, transactions)) = self.groups.last_mut() {
            *kind = GroupKind::Combined;
            transactions.extend(connected);
            self.last_group_steps += steps;
        } else {
            self.groups.push((GroupKind::Queued, connected));
            self.last_group_steps = steps;
        }
    }
}

/// Passes `start` each group of transactions that have arrived together and share no keys.
pub(in crate::scheduler) fn combine_arrivals(
    transactions: Vec<BoxedTransaction>,
    store: &dyn Store,
    mut start: impl FnMut(Vec<BoxedTransaction>),
) {
    let destination_of = |transaction: &BoxedTransaction| store.destination_of(transaction.keys());
    store.partition(transactions, destination_of, |mut transactions| {
        while !transactions.is_empty() {
            start(take_combined(&mut transactions));
        }
    });
}

/// Removes the transactions for one combined group from the end of `transactions`.
fn take_combined(transactions: &mut Vec<BoxedTransaction>) -> Vec<BoxedTransaction> {
    let mut steps = 0;
    let mut count = 0;
    for transaction in transactions.iter().rev() {
        steps += steps_of(transaction);
        if steps > COMBINED_STEPS_MAX {
            break;
        }
        count += 1;
    }

    // A transaction that exceeds the limit by itself runs alone.
    transactions.split_off(transactions.len().saturating_sub(count.max(1)))
}

/// Returns whether the batch of a combined group has a larger size class than one of its
/// transactions. That transaction would then wait behind bulk writes only because of an unrelated
/// command.
pub(super) fn delays_smaller_transaction(
    batch: &WriteBatch,
    transactions: &[BoxedTransaction],
) -> bool {
    // The store classifies a shared batch by its average cost per request.
    let average_cost = WriteSize::cost(batch, batch.weight()) / transactions.len();
    let shared_size = WriteSize::of_cost(average_cost);
    if shared_size == WriteSize::Small {
        return false;
    }

    let costs: HashMap<_, _> =
        batch.items().iter().map(|item| (&item.key, WriteSize::item_cost(item))).collect();
    transactions.iter().any(|transaction| {
        let own_cost = transaction.keys().filter_map(|key| costs.get(key)).sum();
        WriteSize::of_cost(own_cost) < shared_size
    })
}

fn steps_of(transaction: &BoxedTransaction) -> usize {
    transaction.spec().steps.max(transaction.spec().keys.len())
}

/// Divides transactions into as many lists as possible that share no keys. Each list keeps its
/// order.
pub(super) fn split_by_keys<J: LockRequest>(transactions: Vec<J>) -> Vec<Vec<J>> {
    // A union-find forest of transaction indexes. Each transaction starts as its own root, and the
    // root of a list is its first transaction.
    let mut parents = Vec::from_iter(0..transactions.len());
    let mut first_users = HashMap::new();
    for (index, transaction) in transactions.iter().enumerate() {
        for key in transaction.keys() {
            let first_user = *first_users.entry(key).or_insert(index);
            join_lists(&mut parents, first_user, index);
        }
    }

    let mut lists = BTreeMap::<_, Vec<J>>::new();
    for (index, transaction) in transactions.into_iter().enumerate() {
        lists.entry(root_of(&parents, index)).or_default().push(transaction);
    }
    lists.into_values().collect()
}

/// Joins the lists of two transactions under the earlier of their roots.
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
    use crate::scheduler::transaction::SchedulingMode;

    impl LockRequest for (u64, Vec<Key>) {
        fn id(&self) -> u64 {
            self.0
        }

        fn keys(&self) -> impl Iterator<Item = &Key> {
            self.1.iter()
        }

        fn mode(&self) -> SchedulingMode {
            SchedulingMode::Quick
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
                while let Some(next) = lists.iter().flatten().find(|transaction| {
                    !reached.contains(transaction) && reached.iter().any(|other| share_key(transaction, other))
                }) {
                    reached.push(next);
                }
                reached.sort();
                prop_assert_eq!(reached, Vec::from_iter(list));
            }
        }
    }
}
