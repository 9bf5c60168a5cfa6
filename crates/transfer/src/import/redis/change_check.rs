//! Finds out whether a Redis server has changed during an import that does not follow it.
//!
//! The import logs the [fingerprint](super::fingerprint) of each key in a temporary file. In the end, it
//! reads the keys that tracking has reported again, and compares them with the log.

use std::{
    collections::BTreeMap,
    hash::BuildHasher as _,
    io::{self, BufRead as _, BufReader, BufWriter, Seek as _, Write as _},
};

use anyhow::Context;
use foldhash::{HashMap, HashSet, quality::FixedState};
use kvstore_types::CollectionKind;
use tempfile::SpooledTempFile;

use super::{
    databases::SourceDatabases,
    fingerprint::{Fingerprint, KeyReading, read_number},
    selection::KeySelection,
    server::RedisSource,
    tracking::ReportedChanges,
    writer::{RedisWriter, Skips, describe},
};
use crate::{
    import::batcher::Batcher,
    limits::{REDIS_COPY_LOG_MEMORY_BYTES_MAX, REDIS_KEYS_PER_PAGE, REDIS_WITNESSES_MAX},
};

const NO_SPACE: &str = "cannot record the copied keys; set TMPDIR to a folder with free space, or \
    use --allow-changes";

/// The keys that an import has copied.
pub(super) struct CopyLog {
    /// The ID and the fingerprint of each key.
    file: BufWriter<SpooledTempFile>,
    /// The first keys of each database. Tracking does not say which database was flushed, but they do.
    witnesses: BTreeMap<u64, Vec<Vec<u8>>>,
}

impl CopyLog {
    pub(super) fn new() -> Self {
        let file = BufWriter::new(SpooledTempFile::new(REDIS_COPY_LOG_MEMORY_BYTES_MAX));
        Self { file, witnesses: BTreeMap::new() }
    }

    pub(super) fn add(&mut self, readings: Vec<KeyReading>) -> anyhow::Result<()> {
        for KeyReading { key, state } in readings {
            let Some(fingerprint) = state.fingerprint() else { continue };
            let id = key_id(key.database, &key.name);
            self.file.write_all(&id.to_le_bytes()).context(NO_SPACE)?;
            fingerprint.write(&mut self.file).context(NO_SPACE)?;

            // Keys with TTLs may only take half of the places, because they prove nothing once expired.
            let witnesses = self.witnesses.entry(key.database).or_default();
            let share = if key.expires_at_millis.is_some() { 2 } else { 1 };
            if witnesses.len() < REDIS_WITNESSES_MAX / share {
                witnesses.push(key.name);
            }
        }
        Ok(())
    }

    /// Returns the last fingerprint of each wanted key that was copied.
    fn find(self, wanted: &HashSet<u64>) -> io::Result<HashMap<u64, Fingerprint>> {
        let mut file = BufReader::new(self.file.into_inner()?);
        file.rewind()?;

        let mut found = HashMap::default();
        while !file.fill_buf()?.is_empty() {
            let id = read_number(&mut file)?;
            let fingerprint = Fingerprint::read(&mut file)?;
            if wanted.contains(&id) {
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
    let Ok(changes) = source.take_changes() else {
        return Ok(Some("the connection that tracks its changes was lost".into()));
    };
    let selects_everything = source.connection.database.is_none() && selection.pattern.is_none();
    if changes.has_flush && selects_everything {
        return Ok(Some("a database was flushed".into()));
    }
    if changes.has_overflow {
        return Ok(Some("too many keys changed or expired".into()));
    }
    if changes.names.is_empty() && !changes.has_flush {
        return Ok(None);
    }

    let (databases, is_only_database) = find_databases(source, &log)?;
    let mut suspects = Vec::new();
    for database in databases {
        let witnesses = log.witnesses.remove(&database).filter(|_| changes.has_flush);
        suspects.push((database, witnesses.unwrap_or_default()));
    }

    let ids = suspects.iter().flat_map(|(database, witnesses)| {
        changes.names.iter().chain(witnesses).map(|name| key_id(*database, name))
    });
    let copied = log.find(&ids.collect()).context(NO_SPACE)?;
    let comparison = Comparison { changes: &changes, copied, is_only_database, selection };

    let mut discarding = batcher.discarding();
    for (database, witnesses) in &suspects {
        source.select(*database)?;
        let names: Vec<&[u8]> = changes.names.iter().chain(witnesses).map(Vec::as_slice).collect();
        for names in names.chunks(REDIS_KEYS_PER_PAGE) {
            if let Some(name) = comparison.run(source, *database, names, &mut discarding)? {
                return Ok(Some(describe(*database, name, "changed")));
            }
        }
    }
    Ok(None)
}

/// Returns the selected databases that have or had keys, and whether the server has just one such database.
fn find_databases(source: &mut RedisSource, log: &CopyLog) -> anyhow::Result<(Vec<u64>, bool)> {
    let mut databases: Vec<u64> = log.witnesses.keys().copied().collect();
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
