//! Generates the range queries that page through a database's keys. The queries stay within the
//! requested prefix and the caller's permitted prefixes. When they reach the keys of another
//! database, they skip all of them with a single seek. The caller executes the queries.
//!
//! Database *n* has the keys under `db<n>:`, and database 0 has all other keys. A listing of
//! database 0 can therefore run into other databases: `a`, `db1:x` and `e` are stored in this
//! order, but only `a` and `e` belong to database 0.

use kvstore_service::{Caller, Permission};
use kvstore_types::{
    Key, KeyRange, Projection, RangeQuery, escape, limits::KEY_CHARS_MAX, redis_names::KEPT_CHARS,
};

use crate::{data::databases::DatabaseNumber, error::CommandError};

pub(crate) struct KeyListing {
    /// `None` lists the keys of all databases.
    database: Option<DatabaseNumber>,
    /// The remaining prefixes, which do not overlap. They are in reverse order, so the last one is
    /// being listed.
    prefixes: Vec<String>,
    /// The last key that was examined.
    after: Option<Key>,
    /// Whether to include a key such as `db1:`, whose name in its database would be empty.
    includes_bare_prefix: bool,
}

impl KeyListing {
    /// Lists the keys whose names may start with `name_prefix` and for which the caller has
    /// `permission`.
    pub(crate) fn new(
        caller: &Caller,
        permission: Permission,
        database: DatabaseNumber,
        name_prefix: &str,
        after: Option<Key>,
    ) -> Result<Self, CommandError> {
        // The key of a very long name keeps only the name's first characters, so a longer prefix
        // would miss that key.
        let text = escape::to_text(name_prefix.as_bytes());
        let prefix: String =
            database.prefix().chars().chain(text.chars()).take(KEPT_CHARS).collect();
        Self::with_prefix(caller, permission, Some(database), &prefix, after)
    }

    /// Lists the keys that a flush of `database` deletes.
    pub(crate) fn for_flush(
        caller: &Caller,
        database: DatabaseNumber,
    ) -> Result<Self, CommandError> {
        let listing = Self::new(caller, Permission::Write, database, "", None)?;
        Ok(Self { includes_bare_prefix: true, ..listing })
    }

    /// Lists all keys that the caller may read.
    pub(crate) fn all_databases(caller: &Caller) -> Result<Self, CommandError> {
        Self::with_prefix(caller, Permission::Read, None, "", None)
    }

    fn with_prefix(
        caller: &Caller,
        permission: Permission,
        database: Option<DatabaseNumber>,
        wanted: &str,
        after: Option<Key>,
    ) -> Result<Self, CommandError> {
        let granted = caller.prefixes(permission)?;
        let mut prefixes: Vec<String> = granted
            .into_iter()
            .filter_map(|granted| intersect_prefixes(wanted, granted).map(str::to_owned))
            .collect();

        // Drop prefixes that belong to another database. They contain no visible keys, and skipping
        // that database would move the cursor out of their range.
        if let Some(database) = database {
            prefixes.retain(|prefix| DatabaseNumber::containing(prefix) == database);
        }

        // In sorted order, a prefix is followed by all the prefixes that it covers.
        prefixes.sort_unstable();
        prefixes.dedup_by(|later, earlier| later.starts_with(&**earlier));

        // Keep only the prefixes that contain the cursor or follow it. The cursor has passed the
        // others.
        if let Some(after) = after.as_ref().map(Key::as_str) {
            prefixes.retain(|prefix| after.starts_with(prefix) || after < prefix.as_str());
        }

        prefixes.reverse();
        Ok(Self { database, prefixes, after, includes_bare_prefix: false })
    }

    /// Returns the query for the next page, or `None` at the end.
    pub(crate) fn query(&self, limit: usize, projection: Projection) -> Option<RangeQuery> {
        let range = KeyRange::prefix(self.prefixes.last()?);
        let after = self.after.clone().filter(|after| range.contains(after));
        Some(RangeQuery { after, limit, projection, ..RangeQuery::of(range) })
    }

    /// Returns the ranges that remain to be listed, from the last one to the first.
    pub(crate) fn ranges_in_reverse(self) -> impl Iterator<Item = KeyRange> {
        self.prefixes.into_iter().map(|prefix| KeyRange::prefix(&prefix))
    }

    /// Returns whether a key from a page belongs to the listed database.
    pub(crate) fn includes(&self, key: &Key) -> bool {
        let Some(database) = self.database else { return true };
        if DatabaseNumber::containing(key.as_str()) != database {
            return false;
        }

        self.includes_bare_prefix || key.as_str() != database.prefix()
    }

    /// Advances past a page. `next` is the last key that the page examined, or `None` at the end of
    /// its range.
    pub(crate) fn advance(&mut self, next: Option<Key>) -> Result<(), CommandError> {
        let Some(next) = next else {
            // The current prefix is finished, so move the cursor past all of its possible keys.
            self.after = self.prefixes.pop().and_then(|prefix| last_key_with_prefix(&prefix));
            return Ok(());
        };

        let after = self.skip_other_database(next);
        let is_in_range =
            self.prefixes.last().is_some_and(|prefix| after.as_str().starts_with(prefix));
        let has_advanced = self.after.as_ref().is_none_or(|previous| after > *previous);
        if !is_in_range || !has_advanced {
            return Err(CommandError::Limit(
                "the listing made no progress and was stopped; please report this bug",
            ));
        }

        self.after = Some(after);
        Ok(())
    }

    /// If a key belongs to another database than the listed one, returns that database's last
    /// possible key. Otherwise returns the key itself.
    fn skip_other_database(&self, key: Key) -> Key {
        let owner = DatabaseNumber::containing(key.as_str());
        match self.database {
            Some(listed) if listed != owner => last_key_with_prefix(owner.prefix()).unwrap_or(key),
            _ => key,
        }
    }

    /// Returns the key after which a later listing resumes, or `None` at the end.
    pub(crate) fn into_cursor(self) -> Option<Key> {
        if self.prefixes.is_empty() { None } else { self.after }
    }
}

/// Returns the prefix of the keys that start with both prefixes, if there can be any.
fn intersect_prefixes<'a>(first: &'a str, second: &'a str) -> Option<&'a str> {
    if first.starts_with(second) {
        Some(first)
    } else if second.starts_with(first) {
        Some(second)
    } else {
        None
    }
}

/// Returns the greatest possible key that starts with `prefix`.
pub(crate) fn last_key_with_prefix(prefix: &str) -> Option<Key> {
    let padded = prefix.chars().chain(std::iter::repeat(char::MAX)).take(KEY_CHARS_MAX);
    Key::new(&padded.collect::<String>()).ok()
}
