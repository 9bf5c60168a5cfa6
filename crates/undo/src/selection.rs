//! Decides which keys an undo copies, and under which names.
//!
//! The keys of Redis databases 1 to 15 are stored with the prefixes `db1:` to `db15:`. The keys of
//! database 0 have no prefix.
//!
//! For example, `--database 2 --prefix jobs: --into old:` copies `db2:jobs:1` to `db2:old:1`. With
//! `--into db0:old:`, the copy is stored as `old:1` in database 0.

use std::collections::HashSet;

use anyhow::ensure;
use kvstore_transfer::NamedKey;
use kvstore_types::{
    Key,
    redis_names::{database_prefix, is_shortened, split_database},
};

use crate::frontend::{UndoFrontend, UndoWarning};

/// The keys that an undo copies, and the prefix that their copies get.
pub struct UndoSelection {
    /// The prefix of the stored keys, including that of the database.
    pub(crate) prefix: String,
    /// The prefix that replaces `prefix`.
    pub into: String,
    /// The database in `--database`. The prefix alone cannot select database 0, because an empty
    /// prefix also matches the keys of all other databases.
    database: Option<u8>,
    /// The keys that the revisions in `--deleted-at` deleted, or `None` without that option.
    pub deleted: Option<HashSet<Key>>,
}

impl UndoSelection {
    /// With a database, each prefix refers to that database unless it starts with `db<n>:`.
    ///
    /// # Errors
    /// Fails if `prefix` names another database than `database`.
    pub fn new(prefix: &str, into: Option<&str>, database: Option<u8>) -> anyhow::Result<Self> {
        let into = match into {
            Some(into) => qualify_destination(into, database),
            None => qualify_prefix(prefix, database),
        };

        let prefix = qualify_prefix(prefix, database);
        let prefix_database = database_of(&prefix);
        ensure!(
            database.is_none_or(|database| database == prefix_database),
            "the prefix {prefix:?} belongs to database {prefix_database}; change --prefix or \
             --database"
        );

        Ok(Self { prefix, into, database, deleted: None })
    }

    pub(crate) fn includes(&self, key: &Key) -> bool {
        let is_in_database =
            self.database.is_none_or(|database| database_of(key.as_str()) == database);
        is_in_database && self.deleted.as_ref().is_none_or(|deleted| deleted.contains(key))
    }

    /// Returns the name that the copy of `key` gets on the server.
    pub(crate) fn destination(
        &self,
        key: NamedKey,
        frontend: &dyn UndoFrontend,
    ) -> Result<NamedKey, String> {
        if self.into == self.prefix {
            return Ok(key);
        }

        // A Redis name that is too long for a key is shortened with a hash. Without the full name,
        // the new prefix can only be applied to the shortened key.
        if key.redis_name.is_none() && is_shortened(key.key.as_str()) {
            frontend.warn(UndoWarning::UnknownName(&key.key)).map_err(|error| error.to_string())?;
        }
        key.with_prefix(&self.prefix, &self.into)
    }
}

/// Adds the prefix of `database` to `prefix`, unless `prefix` already names a database.
fn qualify_prefix(prefix: &str, database: Option<u8>) -> String {
    let names_database = database_of(prefix) != 0;
    if names_database {
        return prefix.to_owned();
    }

    let prefix_of_database = database.and_then(database_prefix).unwrap_or_default();
    format!("{prefix_of_database}{prefix}")
}

/// Like [`qualify_prefix`], but with `--database`, `db0:` selects database 0. No stored prefix
/// names that database, so `--into` could not select it otherwise.
fn qualify_destination(into: &str, database: Option<u8>) -> String {
    if database.is_some()
        && let Some(in_database_0) = into.strip_prefix("db0:")
    {
        return in_database_0.to_owned();
    }
    qualify_prefix(into, database)
}

fn database_of(key_or_prefix: &str) -> u8 {
    let (database, _) = split_database(key_or_prefix);
    database
}
