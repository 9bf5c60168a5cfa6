//! Imports the string keys of a Redis server with their TTLs, using a full SCAN. Keys of other
//! types are skipped and reported, because kvstore has no equivalent types.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use anyhow::{Context, anyhow};
use kvstore_types::{Ttl, limits::TTL_SECONDS_MAX};
use redis::{FromRedisValue, Pipeline, aio::MultiplexedConnection, cmd, pipe};
use tokio::runtime::Runtime;

use super::{
    batcher::{Batcher, ParsedLine, SourceRecord},
    item::encode_item,
    key_display::display_key,
    losses::TTL_CLAMPED,
    redis_connection,
};
use crate::wording;

/// The COUNT argument of each SCAN.
const SCAN_COUNT: usize = 1_000;
/// The maximum total size of the values fetched in one pipeline. A larger value is fetched
/// separately.
const FETCH_BYTES: u64 = 4 << 20;

/// A connected Redis server to import from.
pub(super) struct RedisSource {
    runtime: Runtime,
    connection: MultiplexedConnection,
    /// The number of the database to import.
    database: i64,
    /// The number of keys of all types, or `None` if the user is not allowed to run DBSIZE.
    pub(super) key_count: Option<u64>,
    /// The number of keys processed so far.
    pub(super) keys_seen: Arc<AtomicU64>,
    /// The total size of the keys and values fetched so far.
    pub(super) bytes_read: Arc<AtomicU64>,
}

/// A string key whose value has not been fetched yet.
struct StringKey {
    key: Vec<u8>,
    bytes: u64,
    /// The result of PTTL: -1 if the key has no TTL, or -2 if it no longer exists.
    ttl_millis: i64,
}

/// A key of an unsupported type, and the name of that type.
type UnsupportedKey = (Vec<u8>, String);

impl RedisSource {
    /// Connects to Redis, so that an invalid address is reported before the import starts. This
    /// blocks, so it must not be called from async code.
    pub(super) fn connect(url: &str, ca_file: Option<&Path>) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .context("failed to start the async runtime")?;
        let (mut connection, database) =
            runtime.block_on(redis_connection::connect(url, ca_file))?;
        // The key count is only used to display progress, so ignore a permission error.
        let keys = runtime.block_on(cmd("DBSIZE").query_async(&mut connection)).ok();
        Ok(Self {
            runtime,
            connection,
            database,
            key_count: keys,
            keys_seen: Arc::default(),
            bytes_read: Arc::default(),
        })
    }

    /// Passes every string key to the batcher.
    pub(super) fn read(&mut self, batcher: &mut Batcher) -> anyhow::Result<()> {
        // INFO is only used for warnings, so ignore a permission error.
        let info: String = self
            .runtime
            .block_on(cmd("INFO").query_async(&mut self.connection))
            .unwrap_or_default();
        if self.is_part_of_cluster(&info) {
            batcher.report_missing(
                1,
                "this Redis Cluster node has only some of the keys; import from each master"
                    .to_owned(),
            )?;
        }
        let mut others: BTreeMap<String, u64> = BTreeMap::new();
        let mut cursor = 0;
        let mut json = Vec::new();
        loop {
            let (next, keys) = self.scan(cursor)?;
            let scanned = keys.len();
            let (mut string_keys, unsupported) = self.string_keys(keys)?;
            for (key, kind) in unsupported {
                let reason = format!(
                    "the key {} has type {kind}, but only strings can be imported",
                    display_key(&key)
                );
                batcher.push(SourceRecord::from_entry(ParsedLine::Unsupported(reason), None))?;
                *others.entry(kind).or_default() += 1;
            }
            self.keys_seen.fetch_add((scanned - string_keys.len()) as u64, Ordering::Relaxed);
            while !string_keys.is_empty() {
                let rest = string_keys.split_off(fetch_batch_len(&string_keys));
                for (string_key, value) in self.fetch(string_keys)? {
                    self.keys_seen.fetch_add(1, Ordering::Relaxed);
                    self.bytes_read.fetch_add(
                        (string_key.key.len() + value.as_ref().map_or(0, Vec::len)) as u64,
                        Ordering::Relaxed,
                    );
                    let (ttl, is_clamped) = ttl(string_key.ttl_millis)?;
                    let parsed = match value {
                        Some(value) => encode_item(&string_key.key, &value, ttl, &mut json),
                        // The key was deleted or expired after the scan.
                        None => ParsedLine::Blank,
                    };
                    batcher.push(SourceRecord::from_entry(
                        parsed,
                        is_clamped.then_some(TTL_CLAMPED),
                    ))?;
                }
                string_keys = rest;
            }
            if next == 0 {
                break;
            }
            cursor = next;
        }
        if let Some(note) = self.other_databases(&info) {
            batcher.note(note)?;
        }
        for (kind, count) in others {
            batcher.note(format!(
                "skipped {} of type {kind} because only strings can be imported",
                wording::counted(count, "key", "keys")
            ))?;
        }
        Ok(())
    }

    fn scan(&mut self, cursor: u64) -> anyhow::Result<(u64, Vec<Vec<u8>>)> {
        let mut scan = cmd("SCAN");
        scan.arg(cursor).arg("COUNT").arg(SCAN_COUNT);
        self.runtime.block_on(scan.query_async(&mut self.connection)).context(REQUEST_FAILED)
    }

    /// Runs a pipeline and returns one reply per command. SCAN can return no keys, and the library
    /// rejects an empty pipeline, so that case is handled here.
    fn query_pipeline<T: FromRedisValue>(&mut self, pipeline: &Pipeline) -> anyhow::Result<Vec<T>> {
        if pipeline.is_empty() {
            return Ok(Vec::new());
        }
        self.runtime.block_on(pipeline.query_async(&mut self.connection)).context(REQUEST_FAILED)
    }

    /// Splits the keys into string keys and keys of other types.
    fn string_keys(
        &mut self,
        keys: Vec<Vec<u8>>,
    ) -> anyhow::Result<(Vec<StringKey>, Vec<UnsupportedKey>)> {
        let mut types = pipe();
        for key in &keys {
            types.cmd("TYPE").arg(key);
        }
        let types: Vec<String> = self.query_pipeline(&types)?;
        let (mut strings, mut others) = (Vec::with_capacity(keys.len()), Vec::new());
        for (key, kind) in keys.into_iter().zip(types) {
            match &*kind {
                "string" => strings.push(key),
                // The key was deleted or expired after the scan.
                "none" => {}
                _ => others.push((key, kind)),
            }
        }
        let mut sizes = pipe();
        for key in &strings {
            sizes.cmd("STRLEN").arg(key).cmd("PTTL").arg(key);
        }
        let sizes: Vec<i64> = self.query_pipeline(&sizes)?;
        let pairs = sizes
            .chunks_exact(2)
            .map(|pair| (pair.first().copied().unwrap_or(0), pair.get(1).copied().unwrap_or(-1)));
        let string_keys = strings.into_iter().zip(pairs).map(|(key, (bytes, ttl_millis))| {
            StringKey { key, bytes: bytes.unsigned_abs(), ttl_millis }
        });
        Ok((string_keys.collect(), others))
    }

    /// Returns whether the server is a cluster node that does not own all slots. Checks
    /// `cluster_enabled`, because Redis and Valkey use different names for the mode field.
    fn is_part_of_cluster(&mut self, info: &str) -> bool {
        info.lines().any(|line| line.trim() == "cluster_enabled:1") && {
            let nodes = self
                .runtime
                .block_on(cmd("CLUSTER").arg("NODES").query_async::<String>(&mut self.connection));
            !nodes
                .unwrap_or_default()
                .lines()
                .any(|node| node.contains("myself") && node.ends_with(" 0-16383"))
        }
    }

    /// Returns a notice that lists the other databases that contain keys, if any.
    fn other_databases(&self, info: &str) -> Option<String> {
        let with_keys = info.lines().filter_map(|line| {
            line.strip_prefix("db")?.split_once(":keys=")?.0.parse::<i64>().ok()
        });
        let others: Vec<_> = with_keys
            .filter(|database| *database != self.database)
            .map(|database| database.to_string())
            .collect();
        let (imported, listed) = (self.database, others.join(", "));
        (!others.is_empty()).then(|| {
            format!(
                "only database {imported} was imported, but these databases also contain keys: \
                 {listed}; to import one, append its number to the URL"
            )
        })
    }

    fn fetch(
        &mut self,
        string_keys: Vec<StringKey>,
    ) -> anyhow::Result<Vec<(StringKey, Option<Vec<u8>>)>> {
        let mut gets = pipe();
        for string_key in &string_keys {
            gets.cmd("GET").arg(&string_key.key);
        }
        let values: Vec<Option<Vec<u8>>> = self.query_pipeline(&gets)?;
        if values.len() != string_keys.len() {
            return Err(anyhow!(
                "Redis replied to {} of {} GET commands; it is safe to run the import again",
                values.len(),
                string_keys.len()
            ));
        }
        Ok(string_keys.into_iter().zip(values).collect())
    }
}

const REQUEST_FAILED: &str = "a Redis request failed; it is safe to run the import again";

/// Returns how many of the leading keys to fetch in one pipeline.
fn fetch_batch_len(string_keys: &[StringKey]) -> usize {
    let mut bytes = 0;
    let fit = string_keys.iter().take_while(|string_key| {
        bytes += string_key.bytes;
        bytes <= FETCH_BYTES
    });
    fit.count().max(1)
}

/// Converts a PTTL result to a TTL. Also returns whether the TTL was reduced to the maximum.
fn ttl(millis: i64) -> anyhow::Result<(Option<Ttl>, bool)> {
    // Round up to at least one second, because dropping the TTL would keep the key forever.
    let Some(seconds) = u64::try_from(millis).ok().map(|millis| millis.div_ceil(1_000).max(1))
    else {
        return Ok((None, false));
    };
    Ok((Some(Ttl::from_seconds(seconds.min(TTL_SECONDS_MAX))?), seconds > TTL_SECONDS_MAX))
}
