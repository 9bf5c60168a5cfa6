//! Refuses a destination that has selected keys which the source lacks. Such *extra keys* usually remain
//! from a trial, and would revive finished jobs and deleted sessions.

use std::collections::BTreeMap;

use anyhow::{Context, bail};
use foldhash::HashSet;
use kvstore_types::Key;
use redis::pipe;

use super::{
    scope::KeyScope,
    server::{StoredEntry, TargetServer},
};
use crate::import::{
    record::display::display_key,
    redis::{
        connection::{check_key_error, parse_reply},
        fingerprint::{expires_soon, key_hash},
        selection::KeySelection,
        server::RedisSource,
    },
};

#[derive(Default)]
struct ExtraKeys {
    count: u64,
    first: Option<Key>,
}

impl ExtraKeys {
    /// A key that is about to expire does not count, because the clock of the source may be ahead.
    fn add(&mut self, entry: &StoredEntry) {
        if !expires_soon(entry.expires_at_millis) {
            self.count += 1;
            self.first.get_or_insert_with(|| entry.key.clone());
        }
    }

    fn refuse(self) -> anyhow::Result<()> {
        let Some(first) = self.first else { return Ok(()) };
        let first = display_key(first.as_bytes());
        let keys = match self.count {
            1 => format!("the key {first}, which the source lacks"),
            count => format!("{count} keys that the source lacks, such as {first}"),
        };
        bail!(
            "kvstore has {keys}. If such keys remain from an earlier import, delete them or start \
             with an empty store. To keep them alongside the imported keys, use --keep-extra-keys"
        )
    }
}

/// Fails if the server lacks a selected key of the destination for which `is_checked` returns `true`.
pub(crate) fn check_against_server(
    source: &mut RedisSource,
    target: &TargetServer,
    scope: &KeyScope,
    mut is_checked: impl FnMut(&StoredEntry) -> bool,
) -> anyhow::Result<()> {
    let mut extra = ExtraKeys::default();
    target.list(scope.prefixes(), |entries| {
        let mut by_database = BTreeMap::<u64, Vec<_>>::new();
        for entry in &entries {
            if let Some(origin) = scope.origin(&entry.key, entry.redis_name.as_deref())
                && is_checked(entry)
            {
                by_database.entry(origin.database).or_default().push((origin.name, entry));
            }
        }

        for (database, keys) in by_database {
            find_missing(source, database, &keys, &mut extra)?;
        }
        Ok(())
    })?;
    extra.refuse()
}

fn find_missing(
    source: &mut RedisSource,
    database: u64,
    keys: &[(Vec<u8>, &StoredEntry)],
    extra: &mut ExtraKeys,
) -> anyhow::Result<()> {
    if !source.databases.numbers.contains(&database) {
        keys.iter().for_each(|(_, entry)| extra.add(entry));
        return Ok(());
    }

    source.select(database)?;
    for keys in keys.chunks(source.keys_per_page()) {
        let mut pipeline = pipe();
        for (name, _) in keys {
            pipeline.cmd("EXISTS").arg(name);
        }

        for ((_, entry), reply) in keys.iter().zip(source.connection.run_all(&pipeline)?) {
            let count = match parse_reply::<u64>(Some(reply)) {
                Ok(count) => count,
                // A key that the user may not read is not copied either.
                Err(error) => {
                    check_key_error(&error).map(|()| 0).context("cannot compare the keys")?
                }
            };
            if count == 0 {
                extra.add(entry);
            }
        }
    }
    Ok(())
}

/// Fails if a dump lacks a selected key of the destination. `read_hashes` returns the [hashes](key_hash)
/// of the dump's stored keys, and is only called if the destination has such a key.
pub(crate) fn check_against_dump(
    target: &TargetServer,
    selection: &KeySelection,
    mut read_hashes: impl FnMut() -> anyhow::Result<HashSet<u64>>,
) -> anyhow::Result<()> {
    let scope = KeyScope::of_dump(selection);
    let mut extra = ExtraKeys::default();
    let mut hashes = None;

    target.list(scope.prefixes(), |mut entries| {
        entries.retain(|entry| scope.origin(&entry.key, entry.redis_name.as_deref()).is_some());
        for entry in &entries {
            let hashes = match &mut hashes {
                Some(hashes) => hashes,
                None => hashes.insert(read_hashes()?),
            };
            if !hashes.contains(&key_hash(&entry.key)) {
                extra.add(entry);
            }
        }
        Ok(())
    })?;
    extra.refuse()
}
