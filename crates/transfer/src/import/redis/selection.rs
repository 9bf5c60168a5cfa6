//! Applies `--match` and `--prefix` to the keys of a Redis source, and derives their stored keys.

use kvstore_storage::CacheSettings;
use kvstore_types::{
    glob,
    limits::{REDIS_DATABASES, REDIS_NAME_BYTES_MAX},
    redis_names,
};

use super::visitor::RedisKey;
use crate::NamedKey;

/// Which keys to import, and how to name them.
#[derive(Debug, Clone, Default)]
pub(crate) struct KeySelection {
    /// A glob pattern that the original name must match.
    pub(crate) pattern: Option<String>,
    /// The text to put before each name. If it begins with `db<n>:`, the keys of `moved_database`
    /// are stored in database `n`, and only the rest of the text is put before their names.
    pub(crate) prefix: String,
    /// The source database that a `db<n>:` prefix moves. It is the database in the URL, or else 0.
    pub(crate) moved_database: u64,
}

impl KeySelection {
    /// Returns whether the user has asked to filter or rename the keys.
    pub(super) const fn is_set(&self) -> bool {
        self.pattern.is_some() || !self.prefix.is_empty()
    }

    /// Returns whether kvstore may evict the copy of a key.
    pub(super) fn is_cached(&self, key: &RedisKey, cache: Option<&CacheSettings>) -> bool {
        cache.is_some_and(|cache| {
            stored_key(key, self).is_ok_and(|stored| cache.covers(stored.key.as_str()))
        })
    }

    pub(super) fn includes(&self, key: &RedisKey) -> bool {
        match &self.pattern {
            Some(pattern) => glob::matches(pattern.as_bytes(), &key.name),
            None => true,
        }
    }
}

/// Returns the stored key, or the reason why there is none.
pub(super) fn stored_key(source: &RedisKey, selection: &KeySelection) -> Result<NamedKey, String> {
    let (database, prefix) = destination(source.database, selection).ok_or_else(|| {
        format!("cannot be stored, because kvstore has {REDIS_DATABASES} databases")
    })?;

    let named = if prefix.is_empty() {
        NamedKey::from_name(database, &source.name)
    } else {
        NamedKey::from_name(database, &[prefix.as_bytes(), &source.name].concat())
    };
    let named =
        named.ok_or_else(|| format!("must have a name of at most {REDIS_NAME_BYTES_MAX} bytes"))?;

    match redis_names::split_database(named.key.as_str()) {
        (found, _) if found == database => Ok(named),
        (found, _) => Err(format!(
            "would become a key of database {found}, which kvstore stores under \"db{found}:\"; \
             rename the key, or import it with --prefix"
        )),
    }
}

/// Returns the database in which a key is stored and the text to put before its name, or `None` if
/// kvstore has no such database.
pub(super) fn destination(database: u64, selection: &KeySelection) -> Option<(u8, &str)> {
    let prefix = selection.prefix.as_str();
    if database == selection.moved_database
        && let Some(destination) = split_explicit_database(prefix)
    {
        return Some(destination);
    }

    let database = u8::try_from(database).ok()?;
    (database < REDIS_DATABASES).then_some((database, prefix))
}

/// Splits a prefix that starts with `db<n>:`, including `db0:`, into the database and the rest.
fn split_explicit_database(prefix: &str) -> Option<(u8, &str)> {
    match redis_names::split_database(prefix) {
        (0, _) => prefix.strip_prefix("db0:").map(|rest| (0, rest)),
        database_and_rest => Some(database_and_rest),
    }
}
