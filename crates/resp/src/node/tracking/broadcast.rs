//! Reports changes to the connections that track prefixes (`BCAST`) instead of the keys that they
//! have read. As in Redis, the keys of one write that share a prefix form one message.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvstore_types::{Key, Revision, redis_names};

use super::{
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
    /// A name such as `db1:x`, if the key belongs to another database.
    name_in_database_0: Option<Bytes>,
}

impl Tracker {
    pub(super) async fn broadcast(&self, changes: &[KeyChange]) {
        let receivers = self.broadcast_receivers();
        if receivers.is_empty() {
            return;
        }

        let mut named_changes = Vec::with_capacity(changes.len());
        for change in changes.iter().filter(|change| !change.key.is_of_access_document()) {
            let name = self.name_of(&change.key).await;
            let name_in_database_0 = name_in_database_0(&change.key);
            named_changes.push(NamedChange { change, name, name_in_database_0 });
        }

        for id in receivers {
            if let Some(client) = self.table.lock().client(id) {
                for write in named_changes
                    .chunk_by(|a, b| a.change.skippable_write == b.change.skippable_write)
                {
                    report_write(client, write);
                }
            }
            tokio::task::consume_budget().await;
        }
    }

    fn broadcast_receivers(&self) -> Vec<TrackerId> {
        let mut table = self.table.lock();
        let receivers = table.clients().filter(|(_, client)| client.options.prefixes().is_some());
        receivers.map(|(id, _)| id).collect()
    }

    async fn name_of(&self, key: &Key) -> Option<Bytes> {
        if !redis_names::is_shortened(key.as_str()) {
            return Some(DatabaseNumber::containing(key.as_str()).name(key).into());
        }

        let names = self.service.original_names(std::slice::from_ref(key)).await.ok()?;
        names.into_iter().next().flatten()
    }
}

fn name_in_database_0(key: &Key) -> Option<Bytes> {
    let database_0 = DatabaseNumber::default();
    let is_elsewhere = DatabaseNumber::containing(key.as_str()) != database_0;
    is_elsewhere.then(|| database_0.name(key).into())
}

/// Queues the keys of one write that a client may read and has asked for.
fn report_write(client: &mut TrackingClient, changes: &[NamedChange<'_>]) {
    let Some(prefixes) = client.options.prefixes() else { return };
    let write: Option<Revision> = changes.first().and_then(|first| first.change.skippable_write);

    let mut keys_by_prefix: BTreeMap<Bytes, Vec<NamedKey>> = BTreeMap::new();
    for NamedChange { change, name, name_in_database_0 } in changes {
        if !client.caller.may_read(&change.key) {
            continue;
        }
        let Some(name) = name else { return client.invalidate_whole_cache() };

        if let Some(prefix) = prefixes.matching(name) {
            let key = NamedKey { key: change.key.clone(), name: name.clone() };
            keys_by_prefix.entry(prefix.clone()).or_default().push(key);
        }

        // A client without a prefix gets each key only once, under its own name.
        if let Some(alias) = name_in_database_0
            && let Some(prefix) = prefixes.matching(alias)
            && !prefix.is_empty()
        {
            let key = NamedKey { key: change.key.clone(), name: alias.clone() };
            keys_by_prefix.entry(prefix.clone()).or_default().push(key);
        }
    }

    for keys in keys_by_prefix.into_values() {
        client.invalidate(Invalidation { keys, write });
    }
}
