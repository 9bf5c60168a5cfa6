//! The audit lines of bulk deletes, of `kvstore undo --overwrite` and of changes to function
//! libraries. Each commit gets its own line, which has the arguments that `kvstore undo` needs to
//! reverse it.

use std::net::SocketAddr;

use foldhash::HashSet;
use kvstore_types::{
    Applied, Key, KeyRange, Kind, Revision, WriteBatch, redis_names::split_database,
};

use crate::{
    Caller,
    hidden::{messages, part_keys::is_part},
};

/// Describes one operation that destroys many values, or that changes the function libraries.
#[derive(Debug, Clone)]
pub struct DeletionAudit {
    by: String,
    client: Option<SocketAddr>,
    command: &'static str,
    /// A prefix of all affected keys.
    prefix: Option<String>,
    database: Option<u8>,
    effect: AuditedEffect,
    /// The keys of the operation, if it shares its commit with other writes.
    keys: Option<HashSet<Key>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum AuditedEffect {
    DeletesKeys,
    ReplacesKeys,
    /// Adds, replaces or deletes the library with this name, or without a name all libraries.
    ChangesLibrary(Option<String>),
}

impl DeletionAudit {
    /// Without a `range`, a line has the longest prefix that its keys share.
    #[must_use]
    pub fn new(
        caller: &Caller,
        client: Option<SocketAddr>,
        command: &'static str,
        range: Option<&KeyRange>,
    ) -> Self {
        Self {
            by: caller.name().into(),
            client,
            command,
            prefix: range.map(enclosing_prefix),
            database: None,
            effect: AuditedEffect::DeletesKeys,
            keys: None,
        }
    }

    pub fn of_undo(caller: &Caller, client: Option<SocketAddr>) -> Self {
        Self { effect: AuditedEffect::ReplacesKeys, ..Self::new(caller, client, "undo", None) }
    }

    /// Describes a change of one function library, or of all libraries if `library` is `None`.
    #[must_use]
    pub fn of_library(
        caller: &Caller,
        client: Option<SocketAddr>,
        command: &'static str,
        library: Option<String>,
    ) -> Self {
        let effect = AuditedEffect::ChangesLibrary(library);
        Self { effect, ..Self::new(caller, client, command, None) }
    }

    /// Names the Redis database of the keys. The keys of database *n* start with `db<n>:`, but
    /// database 0 has all other keys, so no prefix describes it.
    #[must_use]
    pub fn in_database(self, database: Option<u8>) -> Self {
        Self { database, ..self }
    }

    /// Restricts the lines to the keys that are added with this method.
    pub fn add_key(&mut self, key: Key) {
        self.keys.get_or_insert_default().insert(key);
    }

    /// Logs an operation that found no keys, or whose batch has failed.
    pub fn log_without_keys(&self) {
        self.log(&[], None);
    }

    /// Logs the keys that lost their values in a commit, if there are any, and returns their number.
    pub fn log_commit(&self, batch: &WriteBatch, applied: &Applied) -> usize {
        if let AuditedEffect::ChangesLibrary(library) = &self.effect {
            self.log_library(library.as_deref(), applied.revision);
            return 0;
        }

        let keys: Vec<&str> = (batch.items().iter().zip(&applied.items))
            .filter(|(item, outcome)| self.is_affected(&item.key, outcome.kind))
            .map(|(item, _)| item.key.as_str())
            .filter(|key| !is_part(key) && !messages::is_reserved(key))
            .collect();

        // A replay returns the outcome of an earlier commit and destroys nothing itself.
        if !keys.is_empty() && !applied.replayed {
            self.log(&keys, Some(applied.revision));
        }
        keys.len()
    }

    /// Returns whether this operation has destroyed the value of a key whose write ended as `kind`.
    fn is_affected(&self, key: &Key, kind: Kind) -> bool {
        if let Some(own_keys) = &self.keys {
            // A key also loses its value if the same commit stores a new value under it.
            return matches!(kind, Kind::Deleted | Kind::Updated) && own_keys.contains(key);
        }

        let destroying_kind = if self.replaces() { Kind::Updated } else { Kind::Deleted };
        kind == destroying_kind
    }

    fn replaces(&self) -> bool {
        self.effect == AuditedEffect::ReplacesKeys
    }

    /// Returns the longest prefix that the operation's range and all of `keys` share.
    fn shared_prefix(&self, keys: &[&str]) -> Option<String> {
        let mut prefix = match &self.prefix {
            Some(prefix) => prefix.clone(),
            None => (*keys.first()?).to_owned(),
        };

        for key in keys {
            while !key.starts_with(&prefix) {
                prefix.pop();
            }
        }
        Some(prefix)
    }

    fn log(&self, keys: &[&str], revision: Option<Revision>) {
        let prefix = self.shared_prefix(keys);

        // The line names the database only if all keys belong to it.
        let database =
            self.database.filter(|number| keys.iter().all(|key| split_database(key).0 == *number));

        // An undo restores the state of the revision before the commit.
        let revision = revision.map(|revision| revision.0);
        let undo_at = revision.map(|revision| revision.saturating_sub(1));

        tracing::info!(
            by = self.by,
            client = self.client.map(tracing::field::display),
            command = self.command,
            deleted = (!self.replaces()).then_some(keys.len()),
            replaced = self.replaces().then_some(keys.len()),
            prefix,
            database,
            undo_at,
            deleted_at = if self.replaces() { None } else { revision },
            "{} a range of keys",
            if self.replaces() { "replaced" } else { "deleted" }
        );
    }

    fn log_library(&self, library: Option<&str>, revision: Revision) {
        tracing::info!(
            by = self.by,
            client = self.client.map(tracing::field::display),
            command = self.command,
            library,
            undo_at = revision.0.saturating_sub(1),
            "changed the function libraries"
        );
    }
}

/// Returns the longest prefix that all keys of the range share.
fn enclosing_prefix(range: &KeyRange) -> String {
    let mut prefix = range.lower_text().to_owned();
    while !range.lies_within(&prefix) && !prefix.is_empty() {
        prefix.pop();
    }
    prefix
}
