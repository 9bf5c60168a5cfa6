//! `Listing`: the pages in which a database's keys are read: within a prefix and the caller's prefixes, and past the other databases by
//! one seek each. It does not read them itself.

use kvstore_service::{Caller, Right};
use kvstore_types::{Key, KeyRange, Projection, RangeQuery, limits::KEY_CHARS_MAX};

use crate::{databases::Database, error::Failure, escape};

pub(crate) struct Listing {
    database: Database,
    /// The prefixes that are left, the next one last. None lies within another.
    prefixes: Vec<String>,
    /// The last key that was examined.
    after: Option<Key>,
}

impl Listing {
    /// The keys whose names begin with `start`, as far as the caller has this right over them.
    pub(crate) fn new(caller: &Caller, right: Right, database: Database, start: &str, after: Option<Key>) -> Result<Self, Failure> {
        let wanted = [database.prefix(), &escape::to_text(start.as_bytes())].concat();
        let within = |granted: &str| match granted {
            _ if wanted.starts_with(granted) => Some(wanted.clone()),
            _ => granted.starts_with(&wanted).then(|| granted.to_owned()),
        };
        let mut prefixes: Vec<String> = caller.prefixes(right)?.into_iter().filter_map(within).collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|later, earlier| later.starts_with(&**earlier));
        prefixes.retain(|prefix| after.as_ref().is_none_or(|after| after.as_str().starts_with(prefix) || after.as_str() < prefix.as_str()));
        prefixes.reverse();
        Ok(Self { database, prefixes, after })
    }

    /// The next page; `None` at the end.
    pub(crate) fn query(&self, limit: usize, projection: Projection) -> Option<RangeQuery> {
        let range = KeyRange::prefix(self.prefixes.last()?);
        Some(RangeQuery { after: self.after.clone().filter(|after| range.contains(after)), limit, projection, ..RangeQuery::of(range) })
    }

    /// Whether a key of a page belongs to the database.
    pub(crate) fn shows(&self, key: &Key) -> bool {
        self.database.foreign_prefix(key).is_none() && key.as_str() != self.database.prefix()
    }

    /// Goes on after a page that names this key as its last, or ends its range.
    pub(crate) fn advance(&mut self, next: Option<Key>) {
        let Some(next) = next else {
            self.after = self.prefixes.pop().and_then(|prefix| last_key_with(&prefix));
            return;
        };
        self.after = Some(self.database.foreign_prefix(&next).and_then(last_key_with).unwrap_or(next));
    }

    /// The key that a later listing goes on after; `None` at the end.
    pub(crate) fn into_cursor(self) -> Option<Key> {
        self.after.filter(|_| !self.prefixes.is_empty())
    }
}

/// The greatest key that begins with a prefix.
fn last_key_with(prefix: &str) -> Option<Key> {
    Key::new(&prefix.chars().chain(std::iter::repeat(char::MAX)).take(KEY_CHARS_MAX).collect::<String>()).ok()
}
