//! Keeps the copied keys equal to those of the source. It remembers each key that it has read, so that it
//! deletes only keys that it has copied itself.

use std::collections::BTreeMap;

use foldhash::{HashMap, HashSet};
use kvstore_storage::{Clock as _, SystemClock};
use kvstore_types::CollectionKind;

use super::target::TargetServer;
use crate::{
    import::{
        batcher::Batcher,
        redis::{
            expiry_mode::ExpiryMode,
            fingerprint::{Fingerprint, KeyReading, KeyState},
            selection::{KeySelection, stored_key},
            server::RedisSource,
            visitor::RedisKey,
            writer::{RedisWriter, Skips},
        },
    },
    limits::{REDIS_KEYS_PER_PAGE, REDIS_WITNESS_BYTES_MAX, REDIS_WITNESSES_MAX},
};

/// The last reading of a key that exists in the source.
struct KnownKey {
    state: KeyState,
    /// The number of the last scan before or in which the key was read.
    scan: u32,
}

type KnownKeys = HashMap<Box<[u8]>, KnownKey>;

pub(super) struct Mirror<'a> {
    pub(super) source: &'a mut RedisSource,
    pub(super) batcher: &'a mut Batcher,
    pub(super) selection: &'a KeySelection,
    /// The limit of the kvstore server. If it rejected a value, the earlier copy would stay.
    value_bytes_max: Option<u64>,
    databases: BTreeMap<u64, KnownKeys>,
    scan: u32,
    /// The first key that has differed from its last reading in `find_difference`.
    difference: Option<RedisKey>,
}

impl<'a> Mirror<'a> {
    pub(super) const fn new(
        source: &'a mut RedisSource,
        batcher: &'a mut Batcher,
        selection: &'a KeySelection,
        value_bytes_max: Option<u64>,
    ) -> Self {
        Self {
            source,
            batcher,
            selection,
            value_bytes_max,
            databases: BTreeMap::new(),
            scan: 0,
            difference: None,
        }
    }

    /// Runs `copy`, and returns the first of its keys that had changed since it was last read.
    pub(super) fn find_difference(
        &mut self,
        copy: impl FnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<Option<RedisKey>> {
        self.difference = None;
        copy(self)?;
        Ok(self.difference.take())
    }

    /// Copies all keys, and deletes the copies of those that no longer exist.
    pub(super) fn copy_everything(&mut self) -> anyhow::Result<()> {
        self.scan += 1;
        for database in self.databases_with_keys()? {
            self.for_each_page(database, |mirror, names| {
                mirror.source.count_seen(names.len());
                mirror.copy_page(database, &names)
            })?;

            let scan = self.scan;
            let unseen = self.names(database, |known| known.scan != scan, usize::MAX);
            self.copy_in(database, &unseen)?;
        }
        Ok(())
    }

    /// Copies or deletes the keys with these names in every database.
    pub(super) fn copy_changed(&mut self, names: HashSet<Vec<u8>>) -> anyhow::Result<()> {
        if names.is_empty() {
            return Ok(());
        }

        let names = Vec::from_iter(names);
        for database in self.databases_with_keys()? {
            self.copy_in(database, &names)?;
        }
        Ok(())
    }

    /// Copies the keys that can change without a report: the streams, whose consumer groups are not
    /// tracked, and the keys that could not be read.
    pub(super) fn copy_untracked(&mut self) -> anyhow::Result<()> {
        let is_untracked = |known: &KnownKey| match &known.state {
            KeyState::Stored(fingerprint) => fingerprint.kind == Some(CollectionKind::Stream),
            KeyState::Expired => false,
            KeyState::Skipped(_) => true,
        };
        self.copy_known(is_untracked, usize::MAX)
    }

    /// Copies a few small keys of each database, which differ if databases were swapped.
    pub(super) fn copy_witnesses(&mut self) -> anyhow::Result<()> {
        self.copy_known(is_witness(), REDIS_WITNESSES_MAX)
    }

    /// Returns whether the copy of such a key is gone, as after a flush of kvstore or the loss of its data.
    pub(super) fn has_lost_witness(&mut self, target: &TargetServer) -> anyhow::Result<bool> {
        self.batcher.wait_until_stored()?;
        for &database in self.databases.keys() {
            let names = self.names(database, is_witness(), REDIS_WITNESSES_MAX);
            let copies = names.into_iter().filter_map(|name| {
                let source = RedisKey { database, name, expires_at_millis: None };
                Some(stored_key(&source, self.selection).ok()?.key)
            });
            if target.has_lost_any(copies.collect())? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Lists the names of all keys, and copies the unknown ones. Returns whether those were only streams,
    /// which `XGROUP CREATE` can create without a report.
    pub(super) fn copy_unknown(&mut self) -> anyhow::Result<bool> {
        let mut has_only_streams = true;
        for database in self.databases_with_keys()? {
            self.for_each_page(database, |mirror, mut names| {
                names.retain(|name| mirror.known(database, name).is_none());
                mirror.copy_page(database, &names)?;

                let mut copies = names.iter().filter_map(|name| mirror.known(database, name));
                has_only_streams &= copies.all(|known| {
                    let fingerprint = known.state.fingerprint();
                    fingerprint.is_none_or(|stored| stored.kind == Some(CollectionKind::Stream))
                });
                Ok(())
            })?;
        }
        Ok(has_only_streams)
    }

    /// Returns the number of keys that a database has in the source, as far as they were read.
    pub(super) fn key_count(&self, database: u64) -> u64 {
        self.databases.get(&database).map_or(0, |keys| keys.len() as u64)
    }

    pub(super) fn states(&self) -> impl Iterator<Item = &KeyState> {
        self.databases.values().flat_map(HashMap::values).map(|known| &known.state)
    }

    /// Frees the memory on another thread, because that would lengthen the user's pause.
    pub(super) fn discard(self) {
        let databases = self.databases;
        // If no thread starts, the memory is freed here.
        let _ = std::thread::Builder::new().spawn(move || drop(databases));
    }

    fn known(&self, database: u64, name: &[u8]) -> Option<&KnownKey> {
        self.databases.get(&database)?.get(name)
    }

    fn names(&self, database: u64, keep: impl Fn(&KnownKey) -> bool, count: usize) -> Vec<Vec<u8>> {
        let keys = self.databases.get(&database).into_iter().flatten();
        keys.filter(|(_, known)| keep(known)).take(count).map(|(name, _)| name.to_vec()).collect()
    }

    /// Returns the databases that have keys in the source or in the copy.
    fn databases_with_keys(&mut self) -> anyhow::Result<Vec<u64>> {
        let mut databases = self.source.databases.with_keys(&mut self.source.connection)?;
        databases.extend(self.databases.keys().filter(|database| self.key_count(**database) > 0));
        databases.sort_unstable();
        databases.dedup();
        Ok(databases)
    }

    fn for_each_page(
        &mut self,
        database: u64,
        mut visit: impl FnMut(&mut Self, Vec<Vec<u8>>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.source.select(database)?;
        let mut cursor = 0;
        loop {
            let (next_cursor, names) = self.source.scan(cursor)?;
            visit(self, names)?;
            if next_cursor == 0 {
                return Ok(());
            }
            cursor = next_cursor;
        }
    }

    /// Copies at most `count` known keys of each database again.
    fn copy_known(&mut self, keep: impl Fn(&KnownKey) -> bool, count: usize) -> anyhow::Result<()> {
        for database in Vec::from_iter(self.databases.keys().copied()) {
            self.copy_in(database, &self.names(database, &keep, count))?;
        }
        Ok(())
    }

    fn copy_in(&mut self, database: u64, names: &[Vec<u8>]) -> anyhow::Result<()> {
        self.source.select(database)?;
        names.chunks(REDIS_KEYS_PER_PAGE).try_for_each(|names| self.copy_page(database, names))
    }

    /// Copies or deletes keys of the selected database.
    fn copy_page(&mut self, database: u64, names: &[Vec<u8>]) -> anyhow::Result<()> {
        let mut writer = RedisWriter::new(self.batcher, self.selection).recording(Skips::Deferred);
        writer.value_bytes_max = self.value_bytes_max;
        let result = self.source.copy_keys(database, names.iter().cloned(), &mut writer);

        // The keys that were read before an error have been copied, so they must be remembered.
        let readings = writer.take_readings();
        let mut page = PageUpdate {
            now_millis: writer.now_millis(),
            writer,
            database,
            keys: self.databases.entry(database).or_default(),
            scan: self.scan,
            expiry_mode: self.source.expiry_mode,
            difference: &mut self.difference,
        };

        let mut missing: HashSet<&[u8]> = names.iter().map(Vec::as_slice).collect();
        for KeyReading { key, state } in readings {
            missing.remove(key.name.as_slice());
            page.replace(&key.name, Some(state))?;
        }
        result?;
        missing.into_iter().try_for_each(|name| page.replace(name, None))
    }
}

/// Returns a test for the keys that are cheap to read, and do not expire soon.
fn is_witness() -> impl Fn(&KnownKey) -> bool {
    let now_millis = SystemClock::default().now().as_micros() / 1_000;
    move |known| {
        let fingerprint = known.state.fingerprint();
        fingerprint
            .is_some_and(|copy| copy.bytes <= REDIS_WITNESS_BYTES_MAX && copy.outlasts(now_millis))
    }
}

/// Applies the readings of one page to the known keys.
struct PageUpdate<'a> {
    writer: RedisWriter<'a>,
    database: u64,
    keys: &'a mut KnownKeys,
    scan: u32,
    now_millis: i64,
    expiry_mode: ExpiryMode,
    difference: &'a mut Option<RedisKey>,
}

impl PageUpdate<'_> {
    /// Records the state of a key, which is `None` if the key is missing.
    fn replace(&mut self, name: &[u8], state: Option<KeyState>) -> anyhow::Result<()> {
        let earlier = self.keys.remove(name);
        let copied = earlier.as_ref().and_then(|known| known.state.fingerprint());
        let current = state.as_ref().and_then(KeyState::fingerprint);

        if self.difference.is_none()
            && Fingerprint::differ(copied, current, self.now_millis, self.expiry_mode)
        {
            *self.difference = Some(RedisKey {
                database: self.database,
                name: name.to_vec(),
                expires_at_millis: None,
            });
        }

        let is_outdated =
            current.is_none() && copied.is_some_and(|copy| !copy.has_expired(self.now_millis));
        if is_outdated {
            self.writer.delete(self.database, name)?;
        }

        if let Some(state) = state {
            self.keys.insert(name.into(), KnownKey { state, scan: self.scan });
        }
        Ok(())
    }
}
