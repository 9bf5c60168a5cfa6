//! Finds the `BCAST` connections that a change may concern, so that a write does no work for the
//! others.

use bytes::Bytes;
use foldhash::HashMap;
use kvstore_service::{Budget, Reservation};

use super::{options::Prefixes, tracked_keys::TrackerId};
use crate::node::prefix_index::PrefixIndex;

/// The approximate memory that the index needs for one prefix of one connection.
const INDEXED_PREFIX_BYTES: u64 = 128;

pub(super) struct BroadcastIndex {
    by_prefix: PrefixIndex<TrackerId>,
    clients: HashMap<TrackerId, IndexedClient>,
    budget: Budget,
}

struct IndexedClient {
    prefixes: Vec<Bytes>,
    _memory: Option<Reservation>,
}

impl BroadcastIndex {
    pub(super) fn new(budget: Budget) -> Self {
        Self { by_prefix: PrefixIndex::default(), clients: HashMap::default(), budget }
    }

    /// Replaces the prefixes of a connection. If there is no memory for them, the connection gets
    /// the empty prefix instead, so it is checked for every change.
    pub(super) fn insert(&mut self, id: TrackerId, prefixes: &Prefixes) {
        self.remove(id);

        let prefixes = prefixes.as_slice();
        let memory = self.budget.reserve(prefixes.len() as u64 * INDEXED_PREFIX_BYTES);
        let prefixes = if memory.is_some() { prefixes.to_vec() } else { vec![Bytes::new()] };

        for prefix in &prefixes {
            self.by_prefix.insert(prefix.clone(), id);
        }
        self.clients.insert(id, IndexedClient { prefixes, _memory: memory });
    }

    pub(super) fn remove(&mut self, id: TrackerId) {
        let Some(client) = self.clients.remove(&id) else { return };
        for prefix in client.prefixes {
            self.by_prefix.remove(prefix, id);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.clients.is_empty()
    }

    pub(super) fn all_clients(&self) -> impl Iterator<Item = TrackerId> {
        self.clients.keys().copied()
    }

    pub(super) fn prefixes_of(&self, name: &[u8]) -> impl Iterator<Item = &Bytes> {
        self.by_prefix.prefixes_of(name)
    }

    pub(super) fn clients_of(&self, prefix: &Bytes) -> impl Iterator<Item = TrackerId> {
        self.by_prefix.listeners_of(prefix).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prefixes(texts: impl IntoIterator<Item = String>) -> Prefixes {
        let mut prefixes = Prefixes::default();
        for text in texts {
            prefixes.insert(text.as_bytes());
        }
        prefixes
    }

    fn receivers(index: &BroadcastIndex, name: &str) -> Vec<u64> {
        let matching = index.prefixes_of(name.as_bytes());
        matching.flat_map(|prefix| index.clients_of(prefix)).map(|id| id.0).collect()
    }

    #[test]
    fn change_concerns_only_the_clients_that_match() {
        let layouts: [fn(u64) -> Vec<String>; 3] = [
            |_| vec!["config:".into()],
            |id| vec![format!("config:{id}:")],
            |id| ["a", "config", "user", "z"].map(|kind| format!("{kind}:{id}:")).into(),
        ];

        for layout in layouts {
            let mut index = BroadcastIndex::new(Budget::default());
            for id in 1..=1_000 {
                index.insert(TrackerId(id), &prefixes(layout(id)));
            }
            index.insert(TrackerId(0), &prefixes(["key:".into()]));

            assert_eq!(receivers(&index, "key:1"), [0], "{:?}", layout(1));
            assert_eq!(receivers(&index, "other:1"), [0; 0], "{:?}", layout(1));
        }
    }

    #[test]
    fn replaced_and_removed_prefixes_leave_nothing_behind() {
        let budget = Budget::default();
        let mut index = BroadcastIndex::new(budget.clone());

        index.insert(TrackerId(1), &prefixes(["a".into()]));
        index.insert(TrackerId(1), &prefixes(["b".into()]));
        assert_eq!([receivers(&index, "a"), receivers(&index, "b")], [vec![], vec![1]]);

        index.remove(TrackerId(1));
        assert_eq!(index.prefixes_of(b"b").count(), 0);
        assert!(index.is_empty() && budget.used() == 0);
    }

    #[test]
    fn client_misses_no_change_if_its_prefixes_do_not_fit() {
        let budget = Budget::new(1_000);
        let _others = budget.reserve(1_000);
        let mut index = BroadcastIndex::new(budget);

        index.insert(TrackerId(1), &prefixes((0..256).map(|number| format!("{number}:"))));
        assert_eq!([receivers(&index, "7:a"), receivers(&index, "other")], [[1], [1]]);
    }
}
