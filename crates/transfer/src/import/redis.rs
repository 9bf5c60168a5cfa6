//! Redis as a source: SCAN from the first cursor to the last, strings with their times to live. Keys of other types are skipped and
//! told, since this store has no such values.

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

/// Keys that are asked for at one time.
const SCAN_KEYS: usize = 1_000;
/// Bytes of values that are fetched at one time, unless one alone has more.
const FETCH_BYTES: u64 = 4 << 20;

/// A Redis that answered.
pub(super) struct RedisSource {
    runtime: Runtime,
    connection: MultiplexedConnection,
    /// The number of the database that is imported.
    database: i64,
    /// How many keys it has of every type; `None` where the user may not ask.
    pub(super) keys: Option<u64>,
    /// How many of them were looked at.
    pub(super) seen: Arc<AtomicU64>,
    /// Bytes of keys and values that were fetched.
    pub(super) read: Arc<AtomicU64>,
}

/// A string that is to be fetched.
struct StringKey {
    key: Vec<u8>,
    bytes: u64,
    /// As PTTL says it: -1 is none, -2 is a key that has gone.
    ttl_millis: i64,
}

/// A key that is no string, and its type.
type UnsupportedKey = (Vec<u8>, String);

impl RedisSource {
    /// Connects, so that a wrong address is said before the work begins. Blocks; must not be called from async code.
    pub(super) fn connect(url: &str, ca_file: Option<&Path>) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .context("the runtime can't be started")?;
        let (mut connection, database) =
            runtime.block_on(redis_connection::connect(url, ca_file))?;
        // Only for showing how far it is: a user who may not ask for it can import as well.
        let keys = runtime.block_on(cmd("DBSIZE").query_async(&mut connection)).ok();
        Ok(Self { runtime, connection, database, keys, seen: Arc::default(), read: Arc::default() })
    }

    /// Gives every string to the batcher.
    pub(super) fn read(&mut self, batcher: &mut Batcher) -> anyhow::Result<()> {
        // A user who may not ask for it can import as well.
        let info: String = self
            .runtime
            .block_on(cmd("INFO").query_async(&mut self.connection))
            .unwrap_or_default();
        if self.is_part_of_cluster(&info) {
            batcher.report_missing(1, "this is one node of a cluster, and has a part of its keys: import from each of the masters".to_owned())?;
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
                    "the key {} is of type {kind}: only strings can be imported",
                    display_key(&key)
                );
                batcher.push(SourceRecord::entry(ParsedLine::Unsupported(reason), None))?;
                *others.entry(kind).or_default() += 1;
            }
            self.seen.fetch_add((scanned - string_keys.len()) as u64, Ordering::Relaxed);
            while !string_keys.is_empty() {
                let rest = string_keys.split_off(fetch_batch_len(&string_keys));
                for (string_key, value) in self.fetch(string_keys)? {
                    self.seen.fetch_add(1, Ordering::Relaxed);
                    self.read.fetch_add(
                        (string_key.key.len() + value.as_ref().map_or(0, Vec::len)) as u64,
                        Ordering::Relaxed,
                    );
                    let (ttl, is_clamped) = ttl(string_key.ttl_millis)?;
                    let parsed = match value {
                        Some(value) => encode_item(&string_key.key, &value, ttl, &mut json),
                        // It has gone since.
                        None => ParsedLine::Blank,
                    };
                    batcher.push(SourceRecord::entry(parsed, is_clamped.then_some(TTL_CLAMPED)))?;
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
                "{} of type {kind} not imported: only strings are",
                wording::counted(count, "key", "keys")
            ))?;
        }
        Ok(())
    }

    fn scan(&mut self, cursor: u64) -> anyhow::Result<(u64, Vec<Vec<u8>>)> {
        let mut scan = cmd("SCAN");
        scan.arg(cursor).arg("COUNT").arg(SCAN_KEYS);
        self.runtime.block_on(scan.query_async(&mut self.connection)).context(REQUEST_FAILED)
    }

    /// An answer for each command. Redis may give no keys at a SCAN, and the library refuses a pipeline of none.
    fn query_pipeline<T: FromRedisValue>(&mut self, pipeline: &Pipeline) -> anyhow::Result<Vec<T>> {
        if pipeline.is_empty() {
            return Ok(Vec::new());
        }
        self.runtime.block_on(pipeline.query_async(&mut self.connection)).context(REQUEST_FAILED)
    }

    /// The strings among these keys, and the others with their types.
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
                // It has gone since.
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

    /// Whether it is a node of a cluster, and not the master of all slots. Redis and Valkey name their mode differently, and this alike.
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

    /// Names the other databases that have keys.
    fn other_databases(&self, info: &str) -> Option<String> {
        let with_keys = info.lines().filter_map(|line| {
            line.strip_prefix("db")?.split_once(":keys=")?.0.parse::<i64>().ok()
        });
        let others: Vec<_> = with_keys
            .filter(|database| *database != self.database)
            .map(|database| database.to_string())
            .collect();
        let (imported, listed) = (self.database, others.join(", "));
        (!others.is_empty())
            .then(|| format!("only database {imported} was imported; there are keys in {listed} too: name one at the end of the URL"))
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
                "the Redis answered {} of {} GETs; importing again is safe",
                values.len(),
                string_keys.len()
            ));
        }
        Ok(string_keys.into_iter().zip(values).collect())
    }
}

const REQUEST_FAILED: &str = "the Redis did not answer as it should; importing again is safe";

/// How many of these are fetched together.
fn fetch_batch_len(string_keys: &[StringKey]) -> usize {
    let mut bytes = 0;
    let fit = string_keys.iter().take_while(|string_key| {
        bytes += string_key.bytes;
        bytes <= FETCH_BYTES
    });
    fit.count().max(1)
}

/// What has so much time left, and whether that is more than an entry can have.
fn ttl(millis: i64) -> anyhow::Result<(Option<Ttl>, bool)> {
    // What has a moment left has a second left here: no expiry would be worse.
    let Some(seconds) = u64::try_from(millis).ok().map(|millis| millis.div_ceil(1_000).max(1))
    else {
        return Ok((None, false));
    };
    Ok((Some(Ttl::from_seconds(seconds.min(TTL_SECONDS_MAX))?), seconds > TTL_SECONDS_MAX))
}
