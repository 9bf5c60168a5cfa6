//! Reads the keys of a running Redis server with `SCAN`. It only sends commands that read, so a
//! user with the ACL categories `@read` and `@connection` is enough.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use anyhow::{anyhow, ensure};
use kvstore_storage::{Clock, SystemClock};
use kvstore_types::{CollectionKind, limits::REDIS_DATABASES};
use redis::{Pipeline, Value, cmd, pipe};

use super::{
    collections::{self, CollectionCopy},
    compatibility,
    connection::{RedisConnection, SENTINEL_HINT, parse_reply},
    visitor::{RedisKey, RedisVisitor},
    writer::{KeySelection, RedisWriter},
};
use crate::{
    import::batcher::{Batcher, ParsedLine},
    limits::{IMPORT_LINE_BYTES_MAX, REDIS_CLOCK_DIFFERENCE_MS_MAX, REDIS_FETCH_BYTES},
};

/// The COUNT argument of each SCAN.
const SCAN_COUNT: usize = 1_000;
/// The number of collections whose first pages are fetched in one pipeline.
const COLLECTIONS_PER_FETCH: usize = 32;

/// A connected Redis server to import from.
pub(crate) struct RedisSource {
    connection: RedisConnection,
    /// The reply to INFO, which is empty if the user is not allowed to run it.
    info: String,
    /// The error that ended the search for databases, if they had to be found without INFO.
    select_error: String,
    /// The databases to import.
    databases: Vec<u64>,
    /// Whether expiry times are copied as they are. Otherwise, the remaining TTLs are copied.
    copies_expiry_times: bool,
    /// If this is set, the commands that the server has served are checked with it.
    pub(crate) is_supported: Option<fn(&str) -> bool>,
    /// The number of keys, or `None` if the user is not allowed to run DBSIZE.
    pub(crate) key_count: Option<u64>,
    /// The number of keys processed so far.
    pub(crate) keys_seen: Arc<AtomicU64>,
    /// The total size of the keys and values fetched so far.
    pub(crate) bytes_read: Arc<AtomicU64>,
}

impl RedisSource {
    /// Connects to Redis, so that an invalid address is reported before the import starts. This
    /// blocks, so it must not be called from async code.
    pub(crate) fn connect(url: &str, ca_file: Option<&Path>) -> anyhow::Result<Self> {
        let mut connection = RedisConnection::open(url, ca_file)?;
        let (ping, info) = (connection.run::<Value>(&cmd("PING"))?, connection.run(&cmd("INFO"))?);
        let (error, info): (String, String) =
            (ping.err().unwrap_or_default(), info.unwrap_or_default());
        ensure!(
            !error.starts_with("NOAUTH"),
            "Redis requires a password; use the URL redis://:PASSWORD@HOST:PORT"
        );
        ensure!(
            !error.starts_with("LOADING") && !has_field(&info, "loading:1"),
            "Redis is still loading its data; wait, and run the import again"
        );
        ensure!(
            !has_field(&info, "redis_mode:sentinel") && !has_field(&info, "server_mode:sentinel"),
            "the server is a Redis Sentinel; {SENTINEL_HINT}"
        );
        let mut source = Self {
            info,
            select_error: String::new(),
            copies_expiry_times: has_expiry_times(&mut connection)?,
            connection,
            databases: Vec::new(),
            is_supported: None,
            key_count: Some(0),
            keys_seen: Arc::default(),
            bytes_read: Arc::default(),
        };

        source.find_databases()?;
        Ok(source)
    }

    /// Finds the databases that may have keys, and counts their keys.
    fn find_databases(&mut self) -> anyhow::Result<()> {
        let candidates = match self.connection.database {
            Some(database) => vec![database],
            // The key counts in kvstore's INFO can be outdated.
            None if self.is_kvstore() => (0..REDIS_DATABASES.into()).collect(),
            None if self.info.contains("# Keyspace") => self.databases_with_keys().collect(),
            // Without INFO, try the databases in order until SELECT fails.
            None => {
                let mut count = 1;
                while count < 16 * u64::from(REDIS_DATABASES) {
                    if let Err(error) = self.select(count)? {
                        self.select_error = error;
                        break;
                    }
                    count += 1;
                }
                if count > 1 {
                    self.return_to_database_0()?;
                }
                (0..count).collect()
            }
        };
        self.databases = candidates;
        for database in self.databases.clone() {
            self.select_if_needed(database)?;
            let keys: Option<u64> = self.connection.run(&cmd("DBSIZE"))?.ok();
            self.key_count = self.key_count.zip(keys).map(|(sum, keys)| sum + keys);
        }
        Ok(())
    }

    fn is_kvstore(&self) -> bool {
        self.info.contains("kvstore_version:")
    }

    fn select(&mut self, database: u64) -> anyhow::Result<Result<Value, String>> {
        self.connection.run(cmd("SELECT").arg(database))
    }

    /// Selects a database unless it is the only one, because some proxies do not support SELECT.
    fn select_if_needed(&mut self, database: u64) -> anyhow::Result<()> {
        if self.databases == [self.connection.database.unwrap_or(0)] {
            return Ok(());
        }

        let selected = self.select(database)?.map(drop);
        selected.map_err(|error| anyhow!("cannot select database {database}: {error}"))
    }

    fn databases_with_keys(&self) -> impl Iterator<Item = u64> {
        self.info
            .lines()
            .filter_map(|line| line.strip_prefix("db")?.split_once(":keys=")?.0.parse().ok())
    }

    /// Passes the selected keys to the batcher.
    pub(crate) fn read(
        &mut self,
        selection: &KeySelection,
        batcher: &mut Batcher,
    ) -> anyhow::Result<()> {
        if let Some(is_supported) = self.is_supported.filter(|_| !self.is_kvstore()) {
            for note in compatibility::notes(&mut self.connection, is_supported)? {
                batcher.note(note)?;
            }
        }
        self.report_incomplete_source(batcher)?;

        let moved_database = self.connection.database.unwrap_or(0);
        let selection = &KeySelection { moved_database, ..selection.clone() };
        let mut writer = RedisWriter::new(batcher, selection);
        let result = self.databases.clone().into_iter().try_for_each(|database| {
            self.read_database(database, selection.pattern.as_deref(), &mut writer)
        });
        writer.finish(result)?;
        self.other_databases().map_or(Ok(()), |note| batcher.note(note))
    }

    fn read_database(
        &mut self,
        database: u64,
        pattern: Option<&str>,
        writer: &mut RedisWriter<'_>,
    ) -> anyhow::Result<()> {
        self.select_if_needed(database)?;
        let mut cursor = 0;
        loop {
            let mut scan = cmd("SCAN");
            scan.arg(cursor)
                .arg("COUNT")
                .arg(SCAN_COUNT)
                .arg(pattern.map(|pattern| ("MATCH", pattern)));
            let (next, names): (u64, Vec<Vec<u8>>) =
                self.connection.run(&scan)?.map_err(|error| scan_error(&error))?;
            let count = names.len() as u64;
            let keys =
                names.into_iter().map(|name| RedisKey { database, name, expires_at_millis: None });
            let others = self.copy_strings(keys.collect(), writer)?;
            for keys in others.chunks(COLLECTIONS_PER_FETCH) {
                self.copy_others(keys, writer)?;
            }
            self.keys_seen.fetch_add(count, Ordering::Relaxed);
            if next == 0 {
                return Ok(());
            }
            cursor = next;
        }
    }

    /// Copies the keys that hold strings, and returns the remaining keys for `copy_others`. It runs
    /// STRLEN first, so that it can limit the size of each MGET reply.
    fn copy_strings(
        &mut self,
        keys: Vec<RedisKey>,
        writer: &mut RedisWriter<'_>,
    ) -> anyhow::Result<Vec<RedisKey>> {
        // If the source is a kvstore server, string commands also succeed on a hash, so the type of
        // every key must be checked.
        if self.is_kvstore() {
            return Ok(keys);
        }
        let mut lengths = Pipeline::with_capacity(keys.len());
        keys.iter().for_each(|key| _ = lengths.cmd("STRLEN").arg(&key.name));
        let (mut others, mut strings, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (key, length) in keys.into_iter().zip(self.connection.run_all(&lengths)?) {
            let Value::Int(length) = length else {
                others.push(key);
                continue;
            };
            let length = usize::try_from(length).unwrap_or(usize::MAX);
            if length > IMPORT_LINE_BYTES_MAX {
                let reason = format!(
                    "has {length} bytes, which exceeds the import limit of {IMPORT_LINE_BYTES_MAX}"
                );
                writer.unsupported(&key, &reason)?;
                continue;
            }
            if bytes + length > REDIS_FETCH_BYTES {
                self.fetch_strings(std::mem::take(&mut strings), &mut others, writer)?;
                bytes = 0;
            }
            bytes += length;
            strings.push(key);
        }
        self.fetch_strings(strings, &mut others, writer)?;
        Ok(others)
    }

    /// Copies strings with one MGET. Any key for which MGET returns no value is added to `others`,
    /// so that `copy_others` tries it again. This applies to all of the keys if MGET fails, as it
    /// does in a cluster when the keys are in different slots.
    fn fetch_strings(
        &mut self,
        keys: Vec<RedisKey>,
        others: &mut Vec<RedisKey>,
        writer: &mut RedisWriter<'_>,
    ) -> anyhow::Result<()> {
        if keys.is_empty() {
            return Ok(());
        }
        let mut pipeline = Pipeline::with_capacity(keys.len() + 1);
        pipeline.cmd("MGET");
        keys.iter().for_each(|key| _ = pipeline.arg(&key.name));
        keys.iter().for_each(|key| self.request_expiry(&mut pipeline, key));
        let mut replies = self.connection.run_all(&pipeline)?.into_iter();
        let mut values = parse_reply::<Vec<Value>>(replies.next()).unwrap_or_default().into_iter();
        let now = writer.now_millis();
        for mut key in keys {
            match (values.next(), self.set_expiry(&mut key, replies.next(), now)) {
                (Some(Value::BulkString(value)), Ok(true)) => {
                    self.copy_string(&key, &value, writer)?
                }
                _ => others.push(key),
            }
        }
        Ok(())
    }

    fn copy_string(
        &self,
        key: &RedisKey,
        value: &[u8],
        writer: &mut RedisWriter<'_>,
    ) -> anyhow::Result<()> {
        self.bytes_read.fetch_add((key.name.len() + value.len()) as u64, Ordering::Relaxed);
        writer.string(key, value)
    }

    /// Copies keys of any type.
    fn copy_others(
        &mut self,
        keys: &[RedisKey],
        writer: &mut RedisWriter<'_>,
    ) -> anyhow::Result<()> {
        let mut types = pipe();
        keys.iter().for_each(|key| _ = types.cmd("TYPE").arg(&key.name));
        let (mut readable, mut pipeline) = (Vec::new(), pipe());
        for (key, reply) in keys.iter().zip(self.connection.run_all(&types)?) {
            let kind = match parse_reply::<String>(Some(reply)) {
                Ok(name) if name == "string" => None,
                Ok(name) if name == "none" => continue,
                Ok(name) if CollectionKind::from_name(&name).is_none() => {
                    writer.unsupported(
                        key,
                        &format!("has the type {name}, which kvstore does not support"),
                    )?;
                    continue;
                }
                Ok(name) => CollectionKind::from_name(&name),
                Err(error) => {
                    writer.invalid(key, &format!("cannot be read: {error}"))?;
                    continue;
                }
            };
            match kind {
                Some(kind) => pipeline.add_command(collections::first_request(key, kind)),
                None => pipeline.cmd("GET").arg(&key.name),
            };
            self.request_expiry(&mut pipeline, key);
            readable.push((key.clone(), kind));
        }
        let mut replies = self.connection.run_all(&pipeline)?.into_iter();
        let now = writer.now_millis();
        for (mut key, kind) in readable {
            let (value, exists) =
                (parse_reply(replies.next()), self.set_expiry(&mut key, replies.next(), now));
            match (exists.and_then(|exists| Ok(exists.then_some(value?))), kind) {
                (Err(error), _) => writer.invalid(&key, &format!("cannot be read: {error}"))?,
                (Ok(Some(Value::BulkString(value))), None) => {
                    self.copy_string(&key, &value, writer)?
                }
                (Ok(Some(page)), Some(kind)) => {
                    let checks_field_ttls = self.has_field_ttls();
                    let connection = &mut self.connection;
                    let copy =
                        CollectionCopy { connection, writer, key: &key, kind, checks_field_ttls };
                    self.bytes_read.fetch_add(copy.run(page)?, Ordering::Relaxed);
                }
                // The key was deleted or expired after the scan.
                (Ok(_), _) => writer.push(ParsedLine::Blank)?,
            }
        }
        Ok(())
    }

    fn request_expiry(&self, pipeline: &mut Pipeline, key: &RedisKey) {
        pipeline.cmd(if self.copies_expiry_times { "PEXPIRETIME" } else { "PTTL" }).arg(&key.name);
    }

    /// Applies the reply to [`Self::request_expiry`], and returns whether the key still exists.
    fn set_expiry(
        &self,
        key: &mut RedisKey,
        reply: Option<Value>,
        now: i64,
    ) -> Result<bool, String> {
        let millis: i64 = parse_reply(reply)?;
        let base = if self.copies_expiry_times { 0 } else { now };
        key.expires_at_millis = (millis >= 0).then(|| base.saturating_add(millis));
        Ok(millis >= -1)
    }

    /// Returns whether any hash may have fields with TTLs. INFO reports the number of such hashes
    /// as `subexpiry` in Redis and as `keys_with_volatile_items` in Valkey. Older versions report
    /// neither, because they do not support field TTLs.
    fn has_field_ttls(&self) -> bool {
        let Some((_, keyspace)) = self.info.split_once("# Keyspace") else { return true };
        keyspace.split([',', '\r', '\n']).filter_map(|field| field.split_once('=')).any(
            |(name, count)| {
                matches!(name, "subexpiry" | "keys_with_volatile_items") && count != "0"
            },
        )
    }

    /// Reports every reason why this server or user may not see all keys.
    fn report_incomplete_source(&mut self, batcher: &mut Batcher) -> anyhow::Result<()> {
        if self.is_part_of_cluster()? {
            let reason =
                "this Redis Cluster node has only some of the keys; import from each master";
            batcher.report_missing(1, reason.to_owned())?;
        }

        if self.select_error.starts_with("NOPERM") {
            let reason = "the Redis user may not access other databases; allow it to use \
                          SELECT, or end the URL in /0 to import only database 0";
            batcher.report_missing(1, reason.to_owned())?;
        }

        if has_field(&self.info, "master_link_status:down") {
            let reason = "this replica is not connected to its master, so it may lack keys";
            batcher.report_missing(1, reason.to_owned())?;
        }

        Ok(())
    }

    /// Returns whether the server is a cluster node that is not known to own all slots.
    fn is_part_of_cluster(&mut self) -> anyhow::Result<bool> {
        // Without INFO, a cluster node can be recognized by how it rejects SELECT.
        let is_cluster = has_field(&self.info, "cluster_enabled:1")
            || (self.info.is_empty()
                && self.connection.database.unwrap_or(0) == 0
                && self.rejects_select_as_cluster()?);
        if !is_cluster {
            return Ok(false);
        }
        let owns_all = |node: &str| node.contains("myself") && node.ends_with(" 0-16383");
        let nodes = self.connection.run::<String>(cmd("CLUSTER").arg("NODES"))?;
        Ok(!nodes.is_ok_and(|nodes| nodes.lines().any(owns_all)))
    }

    fn rejects_select_as_cluster(&mut self) -> anyhow::Result<bool> {
        match self.select(1)? {
            Ok(_) => self.return_to_database_0().map(|()| false),
            Err(error) => Ok(error.contains("cluster mode")),
        }
    }

    fn return_to_database_0(&mut self) -> anyhow::Result<()> {
        self.select(0)?.map(drop).map_err(|error| anyhow!("cannot select database 0: {error}"))
    }

    /// Returns a notice that lists the other databases that contain keys, if any.
    fn other_databases(&self) -> Option<String> {
        let imported = self.connection.database?;
        let others = self.databases_with_keys().filter(|database| *database != imported);
        let listed = others.map(|database| database.to_string()).collect::<Vec<_>>().join(", ");

        (!listed.is_empty()).then(|| {
            format!(
                "only database {imported} was read, but these databases also contain keys: \
                 {listed}; to import all of them, remove the number from the URL"
            )
        })
    }
}

fn scan_error(error: &str) -> anyhow::Error {
    let hint = if error.starts_with("ERR") {
        "; if the server is a proxy or a Sentinel, use the address of the master, or import an RDB file"
    } else {
        ""
    };
    anyhow!("Redis rejected SCAN: {}{hint}", error.trim_end())
}

fn has_field(info: &str, field: &str) -> bool {
    info.lines().any(|line| line.trim() == field)
}

/// Returns whether expiry times can be copied as they are. This requires PEXPIRETIME, which was
/// added in Redis 7, and a Redis clock that agrees with the local one.
fn has_expiry_times(connection: &mut RedisConnection) -> anyhow::Result<bool> {
    // Send PEXPIRETIME without a key. Only a server that supports the command replies with "wrong
    // number of arguments".
    let probe = connection.run::<Value>(&cmd("PEXPIRETIME"))?;
    let time = connection.run::<(i64, i64)>(&cmd("TIME"))?;
    let now = SystemClock::default().now().as_micros() / 1_000;
    Ok(probe.is_err_and(|error| error.contains("wrong number of arguments"))
        && time.is_ok_and(|(seconds, micros)| {
            let millis = seconds.saturating_mul(1_000).saturating_add(micros / 1_000);
            millis.abs_diff(now) <= REDIS_CLOCK_DIFFERENCE_MS_MAX
        }))
}
