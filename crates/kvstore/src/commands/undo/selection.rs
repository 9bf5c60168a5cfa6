//! Decides which keys an undo copies, and under which names.

use std::collections::HashSet;

use anyhow::ensure;
use kvstore_transfer::NamedKey;
use kvstore_types::{
    Key,
    redis_names::{database_prefix, is_shortened, split_database},
};

use crate::commands::restore::warn;

pub(super) struct UndoSelection {
    /// The prefix of the stored keys, including that of the database.
    pub(super) prefix: String,
    /// The prefix that replaces `prefix`.
    pub(super) into: String,
    database: Option<u8>,
    /// The keys that the revisions in `--deleted-at` deleted.
    pub(super) deleted: Option<HashSet<Key>>,
}

impl UndoSelection {
    /// With a database, each prefix refers to that database unless it starts with `db<n>:`.
    pub(super) fn new(
        prefix: &str,
        into: Option<&str>,
        database: Option<u8>,
    ) -> anyhow::Result<Self> {
        let into = if database.is_some()
            && let Some(into) = into
            && let Some(in_database_0) = into.strip_prefix("db0:")
        {
            in_database_0.to_owned()
        } else {
            qualify_prefix(into.unwrap_or(prefix), database)
        };

        let prefix = qualify_prefix(prefix, database);
        let (found, _) = split_database(&prefix);
        ensure!(
            database.is_none_or(|database| database == found),
            "the prefix {prefix:?} belongs to database {found}; change --prefix or --database"
        );

        Ok(Self { prefix, into, database, deleted: None })
    }

    pub(super) fn includes(&self, key: &Key) -> bool {
        self.database.is_none_or(|database| split_database(key.as_str()).0 == database)
            && self.deleted.as_ref().is_none_or(|deleted| deleted.contains(key))
    }

    pub(super) fn destination(&self, key: NamedKey) -> Result<NamedKey, String> {
        if self.into == self.prefix {
            return Ok(key);
        }

        if key.redis_name.is_none() && is_shortened(key.key.as_str()) {
            let message = format!(
                "the original name of {:?} is not stored, so its copy is named after that \
                 shortened key",
                key.key
            );
            warn(&message).map_err(|error| error.to_string())?;
        }
        key.with_prefix(&self.prefix, &self.into)
    }
}

/// Adds the prefix of `database` to `prefix`, unless `prefix` already names a database.
fn qualify_prefix(prefix: &str, database: Option<u8>) -> String {
    match split_database(prefix) {
        (0, _) => [database.and_then(database_prefix).unwrap_or_default(), prefix].concat(),
        _ => prefix.to_owned(),
    }
}
