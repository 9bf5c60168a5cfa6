//! Decides which keys an undo copies, and under which names.

use std::collections::HashSet;

use anyhow::ensure;
use kvstore_transfer::NamedKey;
use kvstore_types::{
    Key,
    redis_names::{database_prefix, split_database},
};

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
        let in_database = |prefix: &str| match split_database(prefix) {
            (0, _) => [database.and_then(database_prefix).unwrap_or_default(), prefix].concat(),
            _ => prefix.to_owned(),
        };
        let into = in_database(into.unwrap_or(prefix));
        let prefix = in_database(prefix);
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
        if self.into == self.prefix { Ok(key) } else { key.with_prefix(&self.prefix, &self.into) }
    }
}
