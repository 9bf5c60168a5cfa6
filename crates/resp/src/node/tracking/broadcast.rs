//! Reports changes to the connections that track prefixes (`BCAST`) instead of the keys that they
//! have read. As in Redis, the keys of one write that share a prefix form one message.

use std::collections::BTreeMap;

use bytes::Bytes;
use foldhash::HashMap;
use kvstore_types::{Key, Revision, redis_names};
use tokio::task::consume_budget;

use super::{
    broadcast_index::BroadcastIndex,
    key_change::KeyChange,
    queue::{Invalidation, NamedKey},
    table::TrackerId,
    tracker::Tracker,
    tracking_client::TrackingClient,
};
use crate::data::databases::DatabaseNumber;

/// A changed key. Its name is `None` if the key is shortened and its original name is not stored.
struct NamedChange<'a> {
    change: &'a KeyChange,
    name: Option<Bytes>,
}

/// The positions of the changes in a page of the feed, by the prefixes that match them.
#[derive(Default)]
struct PageMatches {
    by_prefix: HashMap<Bytes, Vec<usize>>,
    /// A change without a name may match any prefix.
    unnamed: Vec<usize>,
}

impl Tracker {
    pub(super) async fn broadcast(&self, changes: &[KeyChange]) {
        if self.table.lock().broadcasts().is_empty() {
            return;
        }

        let mut named_changes = Vec::with_capacity(changes.len());
        let mut matches = PageMatches::default();
        for change in changes.iter().filter(|change| !change.key.is_of_access_document()) {
            let name = self.name_of(&change.key).await;
            let named = NamedChange { change, name };

            matches.add(self.table.lock().broadcasts(), named_changes.len(), &named);
            named_changes.push(named);
            consume_budget().await;
        }

        for (id, prefixes) in self.broadcast_receivers(&matches).await {
            let positions = matches.positions_for(&prefixes).into_iter();
            let own_changes: Vec<_> = positions.filter_map(|at| named_changes.get(at)).collect();

            if let Some(client) = self.table.lock().client(id) {
                for write in own_changes
                    .chunk_by(|a, b| a.change.skippable_write == b.change.skippable_write)
                {
                    report_write(client, write);
                }
            }
            consume_budget().await;
        }
    }

    /// Returns the connections that a page concerns, each with its prefixes that have matched.
    async fn broadcast_receivers<'a>(
        &self,
        matches: &'a PageMatches,
    ) -> HashMap<TrackerId, Vec<&'a Bytes>> {
        let mut receivers: HashMap<TrackerId, Vec<&Bytes>> = HashMap::default();
        if !matches.unnamed.is_empty() {
            let table = self.table.lock();
            receivers.extend(table.broadcasts().all_clients().map(|id| (id, Vec::new())));
        }

        for prefix in matches.by_prefix.keys() {
            for id in self.table.lock().broadcasts().clients_of(prefix) {
                receivers.entry(id).or_default().push(prefix);
            }
            consume_budget().await;
        }
        receivers
    }

    async fn name_of(&self, key: &Key) -> Option<Bytes> {
        if !redis_names::is_shortened(key.as_str()) {
            return Some(DatabaseNumber::containing(key.as_str()).name(key).into());
        }

        let names = self.service.original_names(std::slice::from_ref(key)).await.ok()?;
        names.into_iter().next().flatten()
    }
}

impl PageMatches {
    fn add(&mut self, index: &BroadcastIndex, position: usize, change: &NamedChange<'_>) {
        let Some(name) = &change.name else { return self.unnamed.push(position) };

        for prefix in index.prefixes_of(name) {
            self.by_prefix.entry(prefix.clone()).or_default().push(position);
        }
    }

    /// Returns the changes that may concern a connection with these prefixes, in commit order.
    fn positions_for(&self, prefixes: &[&Bytes]) -> Vec<usize> {
        let matching = prefixes.iter().filter_map(|prefix| self.by_prefix.get(*prefix)).flatten();
        let mut positions: Vec<usize> = matching.chain(&self.unnamed).copied().collect();
        positions.sort_unstable();
        positions
    }
}

/// Queues the keys of one write that a client may read and has asked for.
fn report_write(client: &mut TrackingClient, changes: &[&NamedChange<'_>]) {
    let Some(prefixes) = client.options.prefixes() else { return };
    let write: Option<Revision> = changes.first().and_then(|first| first.change.skippable_write);

    let mut keys_by_prefix: BTreeMap<Bytes, Vec<NamedKey>> = BTreeMap::new();
    for NamedChange { change, name } in changes {
        if !client.caller.may_read(&change.key) {
            continue;
        }
        let Some(name) = name else { return client.invalidate_whole_cache() };

        if let Some(prefix) = prefixes.matching(name) {
            let key = NamedKey { key: change.key.clone(), name: name.clone() };
            keys_by_prefix.entry(prefix.clone()).or_default().push(key);
        }
    }

    for keys in keys_by_prefix.into_values() {
        client.invalidate(Invalidation { keys, write });
    }
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, pin::pin, sync::Arc};

    use kvstore_service::{Budget, Caller, Service, ServiceLimits};
    use kvstore_storage::SystemClock;
    use kvstore_structures::CommitRevisions;

    use super::*;
    use crate::node::{
        memory_shares::MemoryShares,
        tracking::options::{Prefixes, TrackingMode, TrackingOptions},
    };

    /// Counts the time slices that a write of `key:1` takes, which grow with the visited clients.
    async fn time_slices(clients: usize, prefix: fn(usize) -> String) -> usize {
        let store = kvstore_embedded::open_memory(Arc::new(SystemClock::default()), None).unwrap();
        let service = Service::new(store, Budget::default(), ServiceLimits::default());
        let tracker = Tracker::new(service, &MemoryShares::new(&Budget::new(1 << 30)));

        for number in 0..clients {
            let mut prefixes = Prefixes::default();
            prefixes.insert(prefix(number).as_bytes());
            let options = Arc::new(TrackingOptions {
                mode: TrackingMode::Broadcast(prefixes),
                skips_own_writes: false,
                own_commits: CommitRevisions::default(),
                redirect: None,
            });
            let caller = Arc::clone(Caller::anonymous());
            tracker.table.lock().add_client(options, caller, Arc::default());
        }

        let key = Key::new("key:1").unwrap();
        let changes = [KeyChange { key, stored: None, skippable_write: None, expires_at: None }];
        let mut broadcast = pin!(tracker.broadcast(&changes));
        let mut slices = 0;
        poll_fn(|context| {
            slices += 1;
            broadcast.as_mut().poll(context)
        })
        .await;
        slices
    }

    #[tokio::test]
    async fn write_takes_time_only_for_the_clients_that_match() {
        assert_eq!(time_slices(1_000, |_| "config:".into()).await, 1);
        assert_eq!(time_slices(1_000, |number| format!("key:{number}:")).await, 1);
        assert!(time_slices(1_000, |_| "key:".into()).await > 1);
    }
}
