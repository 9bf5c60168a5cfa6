//! Keeps the copied keys equal to those of the source. It remembers the last reading of each key, and its
//! [ledger](Ledger) remembers what it has written.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use anyhow::bail;
use foldhash::{HashMap, HashSet};
use kvstore_types::CollectionKind;

use super::proof::CopyProof;
use crate::import::{
    batcher::Batcher,
    redis::{
        destination::{KeyScope, TargetServer, check_against_server},
        expiry_mode::ExpiryMode,
        fingerprint::{Fingerprint, KeyReading, KeyState},
        groups::have_groups_changed,
        ledger::{Ledger, Repair},
        limits::{
            REPAIR_ROUNDS_MAX, RESTING_KEY_BYTES_MIN, RESTING_KEY_BYTES_PER_SECOND,
            UNCHECKED_WRITES_MAX,
        },
        selection::KeySelection,
        server::RedisSource,
        visitor::RedisKey,
        writer::{RedisWriter, describe},
    },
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
    scope: &'a KeyScope,
    ledger: Ledger,
    proof: CopyProof<'a>,
    databases: BTreeMap<u64, KnownKeys>,
    scan: u32,
    /// The names that must be read again in every database.
    backlog: HashSet<Vec<u8>>,
    /// The large keys that stay in the backlog until these times, because each change copies them whole.
    resting: HashMap<Vec<u8>, Instant>,
    /// The first key that has differed from its last reading in `find_difference`.
    difference: Option<RedisKey>,
}

impl<'a> Mirror<'a> {
    /// Fails if the destination has extra keys that are not to be kept.
    pub(super) fn start(
        source: &'a mut RedisSource,
        batcher: &'a mut Batcher,
        selection: &'a KeySelection,
        target: &'a TargetServer,
        scope: &'a KeyScope,
    ) -> anyhow::Result<Self> {
        let proof = CopyProof::start(target, scope)?;
        let mut ledger = Ledger::new(target.receipts.clone());
        check_against_server(source, target, scope, |entry| {
            if target.keeps_extra_keys {
                ledger.keep(&entry.key, entry.as_found());
            } else {
                ledger.add_leftover(&entry.key, entry.as_found());
            }
            !target.keeps_extra_keys
        })?;

        Ok(Self {
            source,
            batcher,
            selection,
            scope,
            ledger,
            proof,
            databases: BTreeMap::new(),
            scan: 0,
            backlog: HashSet::default(),
            resting: HashMap::default(),
            difference: None,
        })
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
        self.backlog.clear();
        for database in self.databases_with_keys()? {
            self.for_each_page(database, |mirror, names| {
                mirror.source.count_seen(names.len());
                mirror.copy_page(database, &names)
            })?;

            let scan = self.scan;
            let unseen = self.names(database, |known| known.scan != scan);
            self.copy_in(database, &unseen)?;
        }
        Ok(())
    }

    pub(super) fn add_to_backlog(&mut self, names: HashSet<Vec<u8>>) {
        self.backlog.extend(names);
    }

    pub(super) fn backlog_length(&self) -> usize {
        self.backlog.len()
    }

    /// Lets the next copy of the backlog include the large keys.
    pub(super) fn end_rests(&mut self) {
        self.resting.clear();
    }

    /// Copies or deletes the keys of the backlog, apart from those that rest. After an error, they remain
    /// in the backlog.
    pub(super) fn copy_backlog(&mut self) -> anyhow::Result<()> {
        let now = Instant::now();
        self.resting.retain(|_, until| *until > now);
        let due = self.backlog.iter().filter(|name| !self.resting.contains_key(*name));
        let names: Vec<Vec<u8>> = due.cloned().collect();
        if names.is_empty() {
            return Ok(());
        }

        for database in self.databases_with_keys()? {
            self.copy_in(database, &names)?;
        }
        for name in names {
            self.backlog.remove(&name);
            self.start_rest(name);
        }
        Ok(())
    }

    fn start_rest(&mut self, name: Vec<u8>) {
        let readings = self.databases.values().filter_map(|keys| keys.get(name.as_slice()));
        let sizes = readings.filter_map(|known| Some(known.state.fingerprint()?.bytes));
        let bytes = sizes.fold(0, u32::saturating_add);

        if bytes >= RESTING_KEY_BYTES_MIN {
            let rest = Duration::from_secs(bytes.into()) / RESTING_KEY_BYTES_PER_SECOND;
            self.resting.insert(name, Instant::now() + rest);
        }
    }

    /// Waits until kvstore is known to have every write so far, and repeats those that it lacks. It also
    /// deletes the leftovers, so a scan must be complete.
    pub(super) fn settle(&mut self) -> anyhow::Result<()> {
        for _ in 0..REPAIR_ROUNDS_MAX {
            self.check_copies()?;
            let repairs = self.ledger.take_repairs();
            if repairs.is_empty() && self.ledger.leftover_keys().is_empty() {
                return Ok(());
            }

            repairs.into_iter().try_for_each(|repair| self.prepare_repair(repair))?;
            self.copy_backlog()?;
            self.delete_leftovers()?;
        }
        bail!("kvstore keeps losing or changing the copied keys; check its health and its clock")
    }

    /// Like [`Self::settle`], but also covers a store without a change feed.
    pub(super) fn settle_all_keys(&mut self) -> anyhow::Result<()> {
        self.proof.require_all_keys();
        self.settle()
    }

    fn check_copies(&mut self) -> anyhow::Result<()> {
        self.batcher.wait_until_stored()?;
        let lost = self.proof.check(&mut self.ledger)?;
        if lost == 0 {
            return Ok(());
        }

        let entries = kvstore_text::entries(lost);
        self.batcher
            .note(format!("kvstore has lost its writes of {entries}, which are copied again"))
    }

    fn prepare_repair(&mut self, Repair { key, rejection }: Repair) -> anyhow::Result<()> {
        // The only other keys are leftovers with shortened names, which are deleted without them.
        let Some(RedisKey { database, name, .. }) =
            self.scope.origin(&key.key, key.redis_name.as_deref())
        else {
            return Ok(());
        };

        let Some(rejection) = rejection else {
            self.resting.remove(&name);
            self.backlog.insert(name);
            return Ok(());
        };

        let reason = describe(database, &name, &format!("was rejected: {rejection}"));
        let known = KnownKey { state: KeyState::Skipped(reason), scan: self.scan };
        self.databases.entry(database).or_default().insert(name.into(), known);
        RedisWriter::new(self.batcher, self.selection)
            .conditional(&mut self.ledger)
            .delete_stored(key.key)
    }

    fn delete_leftovers(&mut self) -> anyhow::Result<()> {
        let mut keys = self.ledger.leftover_keys();
        keys.retain(|key| !self.ledger.is_pending(key));

        let mut writer =
            RedisWriter::new(self.batcher, self.selection).conditional(&mut self.ledger);
        keys.into_iter().try_for_each(|key| writer.delete_stored(key))
    }

    /// Copies the keys that can change without a report: the streams, whose consumer groups are not
    /// tracked, and the keys that could not be read.
    pub(super) fn copy_untracked(&mut self) -> anyhow::Result<()> {
        let is_untracked = |known: &KnownKey| match &known.state {
            KeyState::Stored(fingerprint) => fingerprint.kind == Some(CollectionKind::Stream),
            KeyState::Expired => false,
            KeyState::Skipped(_) => true,
        };
        for database in Vec::from_iter(self.databases.keys().copied()) {
            self.copy_in(database, &self.names(database, is_untracked))?;
        }
        Ok(())
    }

    /// Returns a stream whose consumer groups have changed since it was copied.
    pub(super) fn find_changed_stream(&mut self) -> anyhow::Result<Option<RedisKey>> {
        for (&database, keys) in &self.databases {
            self.source.select(database)?;
            for (name, known) in keys {
                let Some(copy) = known.state.fingerprint() else { continue };
                if copy.kind != Some(CollectionKind::Stream) {
                    continue;
                }

                let key = RedisKey { database, name: name.to_vec(), expires_at_millis: None };
                if have_groups_changed(&mut self.source.connection, &key, copy.groups)? {
                    return Ok(Some(key));
                }
            }
        }
        Ok(None)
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

    /// Returns the number of copies that kvstore may evict, or has evicted.
    pub(super) fn cached_copies(&self) -> u64 {
        let cache @ Some(_) = self.batcher.cache() else { return 0 };

        let mut count = 0;
        for &database in self.databases.keys() {
            for name in self.names(database, |known| known.state.fingerprint().is_some()) {
                let key = RedisKey { database, name, expires_at_millis: None };
                count += u64::from(self.selection.is_cached(&key, cache));
            }
        }
        count
    }

    pub(super) fn states(&self) -> impl Iterator<Item = &KeyState> {
        self.databases.values().flat_map(HashMap::values).map(|known| &known.state)
    }

    /// Frees the memory on another thread, because that would lengthen the user's pause.
    pub(super) fn discard(self) {
        let maps = (self.databases, self.ledger);
        // If no thread starts, the memory is freed here.
        let _ = std::thread::Builder::new().spawn(move || drop(maps));
    }

    fn known(&self, database: u64, name: &[u8]) -> Option<&KnownKey> {
        self.databases.get(&database)?.get(name)
    }

    fn names(&self, database: u64, keep: impl Fn(&KnownKey) -> bool) -> Vec<Vec<u8>> {
        let keys = self.databases.get(&database).into_iter().flatten();
        keys.filter(|(_, known)| keep(known)).map(|(name, _)| name.to_vec()).collect()
    }

    /// Returns the databases that have keys in the source, or have had some during the import.
    fn databases_with_keys(&mut self) -> anyhow::Result<Vec<u64>> {
        let mut databases = self.source.databases.with_keys(&mut self.source.connection)?;
        databases.extend(self.databases.keys());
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

    fn copy_in(&mut self, database: u64, names: &[Vec<u8>]) -> anyhow::Result<()> {
        self.source.select(database)?;
        let mut pages = names.chunks(self.source.keys_per_page());
        pages.try_for_each(|names| self.copy_page(database, names))
    }

    /// Copies or deletes keys of the selected database.
    fn copy_page(&mut self, database: u64, names: &[Vec<u8>]) -> anyhow::Result<()> {
        if self.ledger.unchecked_writes() >= UNCHECKED_WRITES_MAX {
            self.check_copies()?;
        }

        let mut writer =
            RedisWriter::new(self.batcher, self.selection).conditional(&mut self.ledger);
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
        if result.is_err() {
            self.backlog.extend(names.iter().cloned());
            return result;
        }
        missing.into_iter().try_for_each(|name| page.replace(name, None))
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

        if current.is_none() {
            self.writer.delete(self.database, name)?;
        }

        if let Some(state) = state {
            self.keys.insert(name.into(), KnownKey { state, scan: self.scan });
        }
        Ok(())
    }
}
