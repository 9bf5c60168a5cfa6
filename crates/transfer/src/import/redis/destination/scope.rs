//! Decides which stored keys an import has selected. It reverses the mapping of `selection.rs`.

use std::cmp::Reverse;

use kvstore_types::{
    Key, escape,
    limits::REDIS_DATABASES,
    redis_names::{KEPT_CHARS, database_prefix, name_of, split_database},
};

use crate::import::redis::{
    connection::OwnedSlots,
    databases::SourceDatabases,
    selection::{KeySelection, destination},
    server::RedisSource,
    visitor::RedisKey,
};

pub(crate) struct KeyScope {
    selection: KeySelection,
    /// The longest prefixes come first.
    ranges: Vec<DatabaseRange>,
    slots: Option<OwnedSlots>,
}

/// The keys that one database of the source becomes.
struct DatabaseRange {
    source_database: u64,
    database: u8,
    prefix: String,
}

impl KeyScope {
    pub(crate) fn of_server(
        source: &mut RedisSource,
        selection: &KeySelection,
    ) -> anyhow::Result<Self> {
        let databases = match source.connection.database {
            Some(database) => vec![database],
            // Most clusters have only database 0.
            None if source.slots.is_some() => {
                SourceDatabases::probe(&mut source.connection)?.numbers
            }
            None => (0..REDIS_DATABASES.into()).collect(),
        };
        Ok(Self::new(selection, databases, source.slots.clone()))
    }

    pub(super) fn of_dump(selection: &KeySelection) -> Self {
        Self::new(selection, 0..REDIS_DATABASES.into(), None)
    }

    fn new(
        selection: &KeySelection,
        databases: impl IntoIterator<Item = u64>,
        slots: Option<OwnedSlots>,
    ) -> Self {
        let range_of = |source_database| {
            let (database, prefix) = destination(source_database, selection)?;
            Some(DatabaseRange { source_database, database, prefix: prefix.to_owned() })
        };
        let mut ranges: Vec<_> = databases.into_iter().filter_map(range_of).collect();
        ranges.sort_by_key(|range| Reverse(range.prefix.len()));
        Self { selection: selection.clone(), ranges, slots }
    }

    /// Returns the key of the source that would be stored as `key`, if the import has selected it.
    pub(crate) fn origin(&self, key: &Key, redis_name: Option<&str>) -> Option<RedisKey> {
        let (database, text) = split_database(key.as_str());
        let name = redis_name.map_or_else(|| name_of(text), escape::to_bytes);

        let mut ranges = self.ranges.iter().filter(|range| range.database == database);
        ranges.find_map(|range| {
            let name = name.strip_prefix(range.prefix.as_bytes())?.to_vec();
            let is_served = self.slots.as_ref().is_none_or(|slots| slots.contain(&name));
            let origin =
                RedisKey { database: range.source_database, name, expires_at_millis: None };
            (is_served && self.selection.includes(&origin)).then_some(origin)
        })
    }

    /// Returns prefixes that cover each selected key once. They are as long as possible, because a token
    /// may be limited to them.
    pub(crate) fn prefixes(&self) -> Vec<String> {
        let pattern = self.selection.pattern.as_deref().unwrap_or_default();
        let literal = pattern.split(['*', '?', '[', '\\']).next().unwrap_or_default();

        let mut prefixes = Vec::new();
        for range in &self.ranges {
            let start = [&range.prefix, literal].concat();
            let database = database_prefix(range.database).unwrap_or_default();
            let text = escape::to_text(start.as_bytes());
            prefixes
                .push(database.chars().chain(text.chars()).take(KEPT_CHARS).collect::<String>());
        }

        prefixes.sort_unstable();
        prefixes.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
        prefixes
    }

    /// Returns the text with which all selected keys start.
    pub(crate) fn common_prefix(&self) -> String {
        let prefixes = self.prefixes();
        let (Some(first), Some(last)) = (prefixes.first(), prefixes.last()) else {
            return String::new();
        };
        let pairs = first.chars().zip(last.chars());
        pairs.map_while(|(left, right)| (left == right).then_some(left)).collect()
    }
}
