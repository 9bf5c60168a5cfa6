//! The tracking connections of a node and the keys that they have read. The connections report their
//! reads, the task reports changes and the time, and the table queues the resulting invalidations.

use std::sync::Arc;

use bytes::Bytes;
use foldhash::{HashMap, HashSet};
use kvstore_service::{Budget, Caller};
use kvstore_types::{Key, Revision, Timestamp, redis_names};

pub(crate) use super::tracked_keys::TrackerId;
use super::{
    broadcast_index::BroadcastIndex,
    key_change::KeyChange,
    options::TrackingOptions,
    queue::{Invalidation, NamedKey},
    recent_changes::RecentChanges,
    tracked_keys::{Addition, Reader, TrackedKeys},
    tracking_client::TrackingClient,
};
use crate::{
    limits::{CLOCK_REWIND_SECONDS_MIN, TRACKED_KEYS_MAX, TRACKED_KEYS_PER_STEP},
    node::{client_activity::ClientActivity, memory_shares::MemoryShares},
};

pub(crate) struct TrackingTable {
    clients: HashMap<TrackerId, TrackingClient>,
    last_id: TrackerId,
    keys: TrackedKeys,
    broadcasts: BroadcastIndex,
    recent_changes: RecentChanges,
    /// Whether every change reaches the table. If not, clients must cache nothing.
    sees_changes: bool,
    /// The previous reading of the store clock.
    last_time: Timestamp,
    /// The setting `tracking-table-max-keys`, where 0 means that only memory limits the keys.
    pub(crate) keys_max: usize,
    keys_budget: Budget,
    invalidations_budget: Budget,
}

/// A key that a command has read.
pub(crate) struct KeyRead {
    pub(crate) key: Key,
    pub(crate) name: Bytes,
    /// The revision of the stored entry, if there is one.
    pub(crate) revision: Option<Revision>,
    pub(crate) validity: Validity,
}

/// How long the result of a read stays true if nobody writes its key.
#[derive(Clone, Copy)]
pub(crate) enum Validity {
    Forever,
    Until(Timestamp),
    /// The change feed may never report the end of this state.
    Unknown,
}

/// The counts that `INFO` reports.
pub(crate) struct TrackingCounts {
    pub(crate) clients: usize,
    pub(crate) keys: usize,
    pub(crate) readers: usize,
    pub(crate) prefixes: usize,
}

impl TrackingTable {
    pub(crate) fn new(shares: &MemoryShares) -> Self {
        Self {
            clients: HashMap::default(),
            last_id: TrackerId::default(),
            keys: TrackedKeys::new(&shares.tracked_keys),
            broadcasts: BroadcastIndex::new(shares.subscriptions.clone()),
            recent_changes: RecentChanges::default(),
            sees_changes: false,
            last_time: Timestamp::default(),
            keys_max: TRACKED_KEYS_MAX,
            keys_budget: shares.tracked_keys.clone(),
            invalidations_budget: shares.invalidations.clone(),
        }
    }

    pub(crate) fn add_client(
        &mut self,
        options: Arc<TrackingOptions>,
        caller: Arc<Caller>,
        activity: Arc<ClientActivity>,
    ) -> TrackerId {
        self.last_id.0 += 1;
        if let Some(prefixes) = options.prefixes() {
            self.broadcasts.insert(self.last_id, prefixes);
        }

        let budget = self.invalidations_budget.clone();
        self.clients.insert(self.last_id, TrackingClient::new(options, caller, activity, budget));
        self.last_id
    }

    pub(super) fn set_options(&mut self, id: TrackerId, options: Arc<TrackingOptions>) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        if Arc::ptr_eq(&client.options, &options) {
            return;
        }

        match options.prefixes() {
            Some(prefixes) => self.broadcasts.insert(id, prefixes),
            None => self.broadcasts.remove(id),
        }
        client.options = options;
    }

    pub(crate) fn remove_client(&mut self, id: TrackerId) {
        self.clients.remove(&id);
        self.broadcasts.remove(id);
    }

    pub(super) const fn broadcasts(&self) -> &BroadcastIndex {
        &self.broadcasts
    }

    pub(super) fn client(&mut self, id: TrackerId) -> Option<&mut TrackingClient> {
        self.clients.get_mut(&id)
    }

    pub(super) fn clients(&mut self) -> impl Iterator<Item = (TrackerId, &mut TrackingClient)> {
        self.clients.iter_mut().map(|(id, client)| (*id, client))
    }

    /// Records that a connection is about to read. Any later change can make its replies stale.
    pub(super) fn begin_reads(&mut self, id: TrackerId) {
        if let Some(client) = self.clients.get_mut(&id) {
            client.changes_before_reads = self.recent_changes.count();
        }
    }

    /// Tracks a key that a connection has read, or invalidates it if its changes could be missed.
    pub(crate) fn track(&mut self, id: TrackerId, read: KeyRead) {
        let KeyRead { key, name, revision, validity } = read;
        let Some(client) = self.clients.get(&id) else { return };
        let prefixes = client.options.prefixes();
        if prefixes.is_some_and(|prefixes| prefixes.matching(&name).is_none()) {
            return;
        }

        // A broadcast may not use the name under which the client has read the key.
        let gets_broadcast = prefixes.is_some() && is_own_name(&key, &name);
        // A copy keeps the table from holding the connection's whole input buffer.
        let reader = Reader { id, name: Bytes::copy_from_slice(&name), revision, gets_broadcast };
        let has_missed_change = !gets_broadcast
            && self.recent_changes.may_have_changed(&key, revision, client.changes_before_reads);

        let is_covered = match validity {
            _ if has_missed_change || !self.sees_changes => false,
            Validity::Unknown => false,
            Validity::Forever if gets_broadcast => true,
            Validity::Forever | Validity::Until(_) => self.add_reader(&key, &reader),
        };
        if !is_covered {
            self.notify(&key, reader, None);
        } else if let Validity::Until(deadline) = validity {
            self.keys.expire_by(&key, deadline);
        }
    }

    /// Returns whether the reader was added. If necessary, this evicts other keys.
    fn add_reader(&mut self, key: &Key, reader: &Reader) -> bool {
        for _ in 0..TRACKED_KEYS_PER_STEP {
            let clients = &self.clients;
            match self.keys.add_reader(key, reader.clone(), |id| clients.contains_key(&id)) {
                Addition::AlreadyPresent => return true,
                Addition::Added => {
                    if let Some(client) = self.clients.get_mut(&reader.id) {
                        client.key_count += 1;
                    }
                    if let Some(excess) = self.excess_key() {
                        self.forget(&excess);
                    }
                    return true;
                }
                Addition::NoMemory => match self.keys.least_recently_read() {
                    Some(oldest) => self.forget(&oldest),
                    None => return false,
                },
            }
        }
        false
    }

    /// Returns whether a connection would be told of a change to a key.
    pub(crate) fn is_tracked(&self, id: TrackerId, key: &Key) -> bool {
        self.keys.has_reader(key, id)
    }

    pub(crate) fn has_tracked_keys(&self, id: TrackerId) -> bool {
        self.clients.get(&id).is_some_and(|client| client.key_count > 0)
    }

    /// Invalidates a changed key for the connections that have read it.
    pub(super) fn apply(&mut self, change: &KeyChange) {
        let key = &change.key;
        self.recent_changes.add(key, change.stored);

        let clients = &self.clients;
        let mut notified = Vec::new();
        let removed = self.keys.remove_readers(key, |reader| {
            let effect = change.effect_on(reader, clients.get(&reader.id));
            if effect.notifies {
                notified.push(reader.clone());
            }
            effect.ends_tracking
        });

        self.count_removed(&removed);
        if let Some(deadline) = change.expires_at {
            self.keys.expire_by(key, deadline);
        }
        for reader in notified {
            self.notify(key, reader, change.skippable_write);
        }
    }

    /// Invalidates a limited number of keys that have expired or exceed `keys_max`. Returns whether
    /// any may be left.
    pub(super) fn forget_some_keys(&mut self, now: Timestamp) -> bool {
        self.invalidate_after_rewind(now);

        for _ in 0..TRACKED_KEYS_PER_STEP {
            let Some(key) = self.keys.expired(now).or_else(|| self.excess_key()) else {
                return false;
            };
            self.forget(&key);
        }
        true
    }

    /// Expired keys and fields can return when the store clock moves back. The change feed does not
    /// report them, and a client may have cached any of them as missing.
    fn invalidate_after_rewind(&mut self, now: Timestamp) {
        let previous = std::mem::replace(&mut self.last_time, now);
        if now.plus_seconds(CLOCK_REWIND_SECONDS_MIN) <= previous {
            self.invalidate_everything();
        }
    }

    pub(crate) fn invalidate_whole_cache(&mut self, id: TrackerId) {
        if let Some(client) = self.clients.get_mut(&id) {
            client.invalidate_whole_cache();
        }
    }

    /// Invalidates the whole cache of every client.
    pub(crate) fn invalidate_everything(&mut self) {
        self.recent_changes.add_to_all_keys();
        for client in self.clients.values_mut() {
            client.key_count = 0;
            client.invalidate_whole_cache();
        }

        let keys = std::mem::replace(&mut self.keys, TrackedKeys::new(&self.keys_budget));
        if keys.key_count() > TRACKED_KEYS_PER_STEP {
            tokio::task::spawn_blocking(move || drop(keys));
        }
    }

    /// Records that every change from now on reaches the table.
    pub(super) fn start_seeing_changes(&mut self) {
        self.sees_changes = true;
        self.recent_changes.add_to_all_keys();
        self.invalidate_broadcast_caches();
    }

    pub(super) fn stop_seeing_changes(&mut self) {
        if std::mem::take(&mut self.sees_changes) {
            self.invalidate_everything();
        }
    }

    /// A client with a broadcast can fill its cache through other connections, so the table cannot
    /// invalidate each of its reads while changes are missed.
    pub(super) fn invalidate_broadcast_caches(&mut self) {
        for client in self.clients.values_mut() {
            if client.options.prefixes().is_some() {
                client.invalidate_whole_cache();
            }
        }
    }

    pub(crate) fn counts(&self) -> TrackingCounts {
        let all_prefixes = self.clients.values().filter_map(|client| client.options.prefixes());
        let prefixes: HashSet<&Bytes> =
            all_prefixes.flat_map(|prefixes| prefixes.as_slice()).collect();

        TrackingCounts {
            clients: self.clients.len(),
            keys: self.keys.key_count(),
            readers: self.keys.reader_count(),
            prefixes: prefixes.len(),
        }
    }

    fn excess_key(&self) -> Option<Key> {
        let is_over_limit = self.keys_max != 0 && self.keys.key_count() > self.keys_max;
        if is_over_limit { self.keys.least_recently_read() } else { None }
    }

    /// Stops tracking a key, and invalidates it for all of its readers.
    fn forget(&mut self, key: &Key) {
        let readers = self.keys.remove_readers(key, |_| true);
        self.count_removed(&readers);
        for reader in readers {
            self.notify(key, reader, None);
        }
    }

    fn count_removed(&mut self, readers: &[Reader]) {
        for reader in readers {
            if let Some(client) = self.clients.get_mut(&reader.id) {
                client.key_count -= 1;
            }
        }
    }

    fn notify(&mut self, key: &Key, reader: Reader, write: Option<Revision>) {
        if let Some(client) = self.clients.get_mut(&reader.id) {
            let keys = vec![NamedKey { key: key.clone(), name: reader.name }];
            client.invalidate(Invalidation { keys, write });
        }
    }
}

/// Returns whether a name is the one that a key has in its own database. A long name can also be
/// read in its shortened form.
fn is_own_name(key: &Key, name: &[u8]) -> bool {
    !redis_names::is_shortened(key.as_str()) || redis_names::is_original_name(key.as_str(), name)
}
