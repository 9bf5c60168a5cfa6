//! Decides where a run must end on a connection that tracks keys. Invalidations are sent only
//! between runs.
//!
//! A client must get the invalidation for its own write before the reply to its next command, so a
//! run ends after a write to a key that the client may have cached. Other writes still share a run,
//! and so a commit.

use bytes::Bytes;
use foldhash::HashSet;
use kvstore_types::Key;

use crate::{
    connection::{multi::MultiState, request::RespRequest},
    handler::{
        call::CommandCall,
        properties::{CommandFlag, CommandKind, ConnectionAction},
    },
    node::{
        client::ClientSettings,
        tracking::{settings::TrackingSettings, table::TrackerId, tracker::Tracker},
    },
};

/// The leading commands of a pipeline that may be executed without an invalidation between them.
pub(super) struct RunLimit {
    pub(super) len: usize,
    /// Whether one of them may write a key that the client has cached.
    pub(super) writes_cached_key: bool,
}

/// What the client may have cached once the commands so far have been answered.
struct CachedKeys<'a> {
    tracker: &'a Tracker,
    id: TrackerId,
    client: &'a ClientSettings,
    tracking: &'a TrackingSettings,
    read_keys: HashSet<Key>,
    /// Whether a script has read keys, which are not known in advance.
    has_unknown_reads: bool,
}

pub(super) fn limit_run(
    tracker: &Tracker,
    id: TrackerId,
    client: &ClientSettings,
    tracking: &TrackingSettings,
    multi: &MultiState,
    requests: &[RespRequest<'_>],
) -> RunLimit {
    let mut cached = CachedKeys {
        tracker,
        id,
        client,
        tracking,
        read_keys: HashSet::default(),
        has_unknown_reads: false,
    };
    let mut limit = RunLimit { len: 0, writes_cached_key: false };

    // The commands that earlier runs have queued only matter if this run has their `EXEC`.
    let mut earlier_queued = multi.queued_calls().unwrap_or_default();
    let mut is_in_block = multi.is_in_block();
    for request in requests {
        limit.len += 1;
        match request.action() {
            Some(ConnectionAction::Multi) => is_in_block = true,
            Some(ConnectionAction::Discard) => is_in_block = false,
            Some(ConnectionAction::Exec) => {
                is_in_block = false;
                for call in std::mem::take(&mut earlier_queued) {
                    limit.writes_cached_key |= cached.apply(call);
                }
            }
            _ => {}
        }

        let call = request.call();
        if let Some(call) = &call {
            limit.writes_cached_key |= cached.apply(call);
        }

        // `CLIENT CACHING` applies to one command or block.
        let must_invalidate = limit.writes_cached_key && !tracking.options.skips_own_writes;
        let is_last =
            must_invalidate || tracking.is_exception || call.is_some_and(changes_connection);
        if is_last && !is_in_block {
            break;
        }
    }
    limit
}

/// Returns whether a command can change the database or the options that later commands use.
fn changes_connection(call: CommandCall) -> bool {
    call.spec.kind == CommandKind::Session || call.spec.has(CommandFlag::Selects)
}

impl CachedKeys<'_> {
    /// Adds the reads of a command, and returns whether it may write a cached key.
    fn apply(&mut self, call: &CommandCall) -> bool {
        let spec = call.spec;
        if spec.kind == CommandKind::Script {
            self.has_unknown_reads |= self.client.tracks_reads();
        } else if spec.is_cacheable() && self.client.tracks_reads() {
            self.read_keys.extend(call.keys(self.client.database).map(|(key, _)| key));
        }

        // After a `SELECT` in a block, the keys of the other commands are not known either.
        let has_unknown_keys = spec.has(CommandFlag::Selects)
            || matches!(spec.kind, CommandKind::Script | CommandKind::CrossDb | CommandKind::Flush);
        if has_unknown_keys {
            return !self.is_empty();
        }
        spec.writes() && spec.key_names(&call.arguments).any(|name| self.contains(name))
    }

    fn is_empty(&self) -> bool {
        self.read_keys.is_empty()
            && !self.has_unknown_reads
            && self.tracking.options.prefixes().is_none()
            && !self.tracker.table.lock().has_tracked_keys(self.id)
    }

    fn contains(&self, name: &Bytes) -> bool {
        if let Some(prefixes) = self.tracking.options.prefixes() {
            return prefixes.matching(name).is_some();
        }

        let Ok(key) = self.client.database.key(name) else { return false };
        self.has_unknown_reads
            || self.read_keys.contains(&key)
            || self.tracker.table.lock().is_tracked(self.id, &key)
    }
}
