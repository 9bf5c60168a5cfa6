//! Finds out whether a Redis server has changed during an import that does not follow it.
//!
//! The import logs the [fingerprint](crate::import::redis::fingerprint) of each key in a temporary file.
//! In the end, it reads the keys that tracking has reported again, and compares them with the log. The
//! log also shows whether kvstore still has each copy.

use std::{
    collections::BTreeSet,
    hash::BuildHasher as _,
    io::{self, BufRead as _, BufReader, BufWriter, Seek as _, Write as _},
};

use anyhow::{Context, ensure};
use foldhash::{HashMap, HashSet, quality::FixedState};
use kvstore_types::CollectionKind;
use tempfile::SpooledTempFile;

use crate::{
    import::{
        batcher::Batcher,
        redis::{
            databases::SourceDatabases,
            destination::{KeyScope, TargetServer},
            fingerprint::{Fingerprint, GroupsDigest, KeyReading, now_millis, read_number},
            groups::have_groups_changed,
            selection::KeySelection,
            server::RedisSource,
            tracking::ReportedChanges,
            visitor::RedisKey,
            writer::{RedisWriter, Skips, describe},
        },
    },
    limits::REDIS_COPY_LOG_MEMORY_BYTES_MAX,
};

const NO_SPACE: &str = "cannot record the copied keys; set TMPDIR to a folder with free space, or \
    use --allow-changes";

/// The keys that an import has copied.
pub(super) struct CopyLog {
    /// The ID and the fingerprint of each key.
    file: BufWriter<SpooledTempFile>,
    databases: BTreeSet<u64>,
    streams: Vec<(RedisKey, GroupsDigest)>,
    /// The IDs of the keys that kvstore may evict.
    evictable: Vec<u64>,
}

impl CopyLog {
    pub(super) fn new() -> Self {
        let file = BufWriter::new(SpooledTempFile::new(REDIS_COPY_LOG_MEMORY_BYTES_MAX));
        Self { file, databases: BTreeSet::new(), streams: Vec::new(), evictable: Vec::new() }
    }

    pub(super) fn add(
        &mut self,
        readings: Vec<KeyReading>,
        is_cached: impl Fn(&RedisKey) -> bool,
    ) -> anyhow::Result<()> {
        for KeyReading { key, state } in readings {
            let Some(fingerprint) = state.fingerprint() else { continue };
            let id = key_id(key.database, &key.name);
            self.file.write_all(&id.to_le_bytes()).context(NO_SPACE)?;
            fingerprint.write(&mut self.file).context(NO_SPACE)?;

            self.databases.insert(key.database);
            if is_cached(&key) {
                self.evictable.push(id);
            }
            if fingerprint.kind == Some(CollectionKind::Stream) {
                self.streams.push((key, fingerprint.groups));
            }
        }
        Ok(())
    }

    /// Returns the number of copied keys that are not in `present`, and have not expired.
    fn count_missing(&mut self, present: &HashSet<u64>) -> io::Result<u64> {
        let now = now_millis();
        let mut missing = 0;
        self.find(|id, copy| {
            missing += u64::from(!present.contains(&id) && copy.outlasts(now));
            false
        })?;
        Ok(missing)
    }

    /// Returns the last fingerprint of each copied key for which `is_wanted` returns `true`.
    fn find(
        &mut self,
        mut is_wanted: impl FnMut(u64, &Fingerprint) -> bool,
    ) -> io::Result<HashMap<u64, Fingerprint>> {
        self.file.rewind()?;
        let mut file = BufReader::new(self.file.get_mut());

        let mut found = HashMap::default();
        while !file.fill_buf()?.is_empty() {
            let id = read_number(&mut file)?;
            let fingerprint = Fingerprint::read(&mut file)?;
            if is_wanted(id, &fingerprint) {
                found.insert(id, fingerprint);
            }
        }
        Ok(found)
    }
}

fn key_id(database: u64, name: &[u8]) -> u64 {
    FixedState::default().hash_one((database, name))
}

/// Describes a change of the selected keys since tracking began, if there is one.
pub(super) fn find_change(
    source: &mut RedisSource,
    mut log: CopyLog,
    selection: &KeySelection,
    batcher: &Batcher,
) -> anyhow::Result<Option<String>> {
    for (key, groups) in &log.streams {
        source.select(key.database)?;
        if have_groups_changed(&mut source.connection, key, *groups)? {
            return Ok(Some(describe(key.database, &key.name, "changed")));
        }
    }

    let Ok(changes) = source.take_changes() else {
        return Ok(Some("the connection that tracks its changes was lost".into()));
    };
    let selects_everything = source.connection.database.is_none() && selection.pattern.is_none();
    if changes.has_flush && (selects_everything || has_lost_copied_key(source, &mut log)?) {
        return Ok(Some("a database was flushed".into()));
    }
    if changes.has_overflow {
        return Ok(Some("too many keys changed or expired".into()));
    }
    if changes.names.is_empty() {
        return Ok(None);
    }

    let (databases, is_only_database) = find_databases(source, &log)?;
    let names: Vec<&[u8]> = changes.names.iter().map(Vec::as_slice).collect();
    let ids: HashSet<u64> = databases
        .iter()
        .flat_map(|database| names.iter().map(|name| key_id(*database, name)))
        .collect();
    let copied = log.find(|id, _| ids.contains(&id)).context(NO_SPACE)?;
    let comparison = Comparison { changes: &changes, copied, is_only_database, selection };

    let mut discarding = batcher.discarding();
    for database in databases {
        source.select(database)?;
        for names in names.chunks(source.keys_per_page()) {
            if let Some(name) = comparison.run(source, database, names, &mut discarding)? {
                return Ok(Some(describe(database, name, "changed")));
            }
        }
    }
    Ok(None)
}

/// Lists all names again, because tracking does not say which database was flushed.
fn has_lost_copied_key(source: &mut RedisSource, log: &mut CopyLog) -> anyhow::Result<bool> {
    let mut present = HashSet::default();
    for &database in &log.databases {
        source.for_each_page(database, |_, names| {
            present.extend(names.iter().map(|name| key_id(database, name)));
            Ok(())
        })?;
    }

    Ok(log.count_missing(&present).context(NO_SPACE)? > 0)
}

/// Fails if kvstore lacks a copy that has not expired, as it does after it has lost its data.
pub(super) fn check_copies(
    log: &mut CopyLog,
    target: &TargetServer,
    scope: &KeyScope,
) -> anyhow::Result<()> {
    let mut present = HashSet::default();
    target.list(scope.prefixes(), |entries| {
        let origins = entries
            .iter()
            .filter_map(|entry| scope.origin(&entry.key, entry.redis_name.as_deref()));
        present.extend(origins.map(|origin| key_id(origin.database, &origin.name)));
        Ok(())
    })?;
    present.extend(&log.evictable);

    let lost = log.count_missing(&present).context(NO_SPACE)?;
    ensure!(
        lost == 0,
        "kvstore has lost {} that the import has stored, or another program has deleted them",
        kvstore_text::entries(lost)
    );
    Ok(())
}

/// Returns the selected databases that have or had keys, and whether the server has just one such database.
fn find_databases(source: &mut RedisSource, log: &CopyLog) -> anyhow::Result<(Vec<u64>, bool)> {
    let mut databases: Vec<u64> = log.databases.iter().copied().collect();
    databases.extend(source.info.databases_with_keys());

    source.databases = SourceDatabases::probe(&mut source.connection)?;
    databases.extend(source.databases.with_keys(&mut source.connection)?);
    databases.sort_unstable();
    databases.dedup();

    let is_only_database = databases.len() == 1 && !source.databases.is_select_forbidden;
    databases.retain(|database| source.connection.database.is_none_or(|named| named == *database));
    Ok((databases, is_only_database))
}

struct Comparison<'a> {
    changes: &'a ReportedChanges,
    copied: HashMap<u64, Fingerprint>,
    is_only_database: bool,
    selection: &'a KeySelection,
}

impl Comparison<'_> {
    /// Reads keys of the selected database again, and returns the first one that has changed.
    fn run<'n>(
        &self,
        source: &mut RedisSource,
        database: u64,
        names: &[&'n [u8]],
        discarding: &mut Batcher,
    ) -> anyhow::Result<Option<&'n [u8]>> {
        let mut writer = RedisWriter::new(discarding, self.selection).recording(Skips::Deferred);
        source.copy_keys(database, names.iter().map(|name| name.to_vec()), &mut writer)?;
        let now = writer.now_millis();

        let readings = writer.take_readings();
        let current: HashMap<&[u8], &Fingerprint> = readings
            .iter()
            .filter_map(|reading| Some((reading.key.name.as_slice(), reading.state.fingerprint()?)))
            .collect();

        Ok(names.iter().copied().find(|name| {
            let copied = self.copied.get(&key_id(database, name));
            let current = current.get(name).copied();
            Fingerprint::differ(copied, current, now, source.expiry_mode)
                || current.is_some_and(|current| self.was_written(name, current))
        }))
    }

    /// Returns whether a key that exists has certainly been written, even if that preceded its copy. A
    /// hash is also reported when one of its fields expires.
    fn was_written(&self, name: &[u8], current: &Fingerprint) -> bool {
        self.is_only_database
            && self.changes.names.contains(name)
            && current.kind != Some(CollectionKind::Hash)
    }
}
