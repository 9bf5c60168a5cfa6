//! Connects to a running Redis server, finds its databases and lists their keys with `SCAN`. An
//! import only sends commands that read, so a user with the ACL categories `@read` and
//! `@connection` is enough.
//!
//! `RedisConnection::run` returns two nested results. The outer error is a failed connection. The
//! inner error is the message with which Redis rejected the command, which is often tolerated.
//!
//! `connection.database` is the database number in the URL. Without one, all databases are read.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use anyhow::{anyhow, ensure};
use kvstore_storage::{Clock, SystemClock};
use kvstore_types::limits::REDIS_DATABASES;
use redis::{Value, cmd};

use super::{
    compatibility,
    connection::{RedisConnection, SENTINEL_HINT},
    field_deadlines::FieldDeadlines,
    keys::KeyCopy,
    visitor::RedisKey,
    writer::{KeySelection, RedisWriter},
};
use crate::{import::batcher::Batcher, limits::REDIS_CLOCK_DIFFERENCE_MS_MAX};

/// The COUNT argument of each SCAN.
const SCAN_COUNT: usize = 1_000;
/// The maximum number of databases that are found with SELECT if INFO is not available.
const DATABASES_PROBED_MAX: u64 = 16 * REDIS_DATABASES as u64;
/// The field of INFO that only a kvstore server has.
const KVSTORE_FIELD: &str = "kvstore_version:";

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
    field_deadlines: FieldDeadlines,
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

        let ping_error = connection.run::<Value>(&cmd("PING"))?.err().unwrap_or_default();
        let info: String = connection.run(&cmd("INFO"))?.unwrap_or_default();
        check_server_is_usable(&ping_error, &info)?;

        let copies_expiry_times = has_expiry_times(&mut connection)?;
        let field_deadlines =
            FieldDeadlines::detect(&mut connection, exact_keyspace(&info), copies_expiry_times)?;

        let mut source = Self {
            info,
            select_error: String::new(),
            copies_expiry_times,
            field_deadlines,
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
        self.databases = match self.connection.database {
            Some(database) => vec![database],
            // The key counts in kvstore's INFO can be outdated.
            None if self.is_kvstore() => (0..REDIS_DATABASES.into()).collect(),
            None if self.info.contains("# Keyspace") => self.databases_with_keys().collect(),
            None => self.probe_databases()?,
        };

        for database in self.databases.clone() {
            self.select_if_needed(database)?;
            let keys = self.connection.run::<u64>(&cmd("DBSIZE"))?;
            self.key_count = match (self.key_count, keys) {
                (Some(sum), Ok(keys)) => Some(sum + keys),
                _ => None,
            };
        }
        Ok(())
    }

    /// Finds the databases without INFO, by trying them in order until SELECT fails.
    fn probe_databases(&mut self) -> anyhow::Result<Vec<u64>> {
        // Database 0 always exists. `count` is also the number of the next database to try.
        let mut count = 1;
        while count < DATABASES_PROBED_MAX {
            if let Err(error) = self.select(count)? {
                self.select_error = error;
                break;
            }
            count += 1;
        }

        if count > 1 {
            self.return_to_database_0()?;
        }
        Ok((0..count).collect())
    }

    fn is_kvstore(&self) -> bool {
        self.info.contains(KVSTORE_FIELD)
    }

    fn select(&mut self, database: u64) -> anyhow::Result<Result<Value, String>> {
        self.connection.run(cmd("SELECT").arg(database))
    }

    /// Selects a database unless it is the only one, because some proxies do not support SELECT.
    fn select_if_needed(&mut self, database: u64) -> anyhow::Result<()> {
        let selected_on_connect = self.connection.database.unwrap_or(0);
        if self.databases == [selected_on_connect] {
            return Ok(());
        }

        let selected = self.select(database)?.map(drop);
        selected.map_err(|error| anyhow!("cannot select database {database}: {error}"))
    }

    fn databases_with_keys(&self) -> impl Iterator<Item = u64> {
        self.info.lines().filter_map(|line| {
            let (database, _) = line.strip_prefix("db")?.split_once(":keys=")?;
            database.parse().ok()
        })
    }

    /// Passes the selected keys to the batcher.
    pub(crate) fn read(
        &mut self,
        selection: &KeySelection,
        batcher: &mut Batcher,
    ) -> anyhow::Result<()> {
        if let Some(is_supported) = self.is_supported
            && !self.is_kvstore()
        {
            for note in compatibility::notes(&mut self.connection, is_supported)? {
                batcher.note(note)?;
            }
        }
        self.report_incomplete_source(batcher)?;

        // A `--prefix` that starts with `db<n>:` moves this source database to database `n`.
        let moved_database = self.connection.database.unwrap_or(0);
        let selection = &KeySelection { moved_database, ..selection.clone() };
        let mut writer = RedisWriter::new(batcher, selection);
        let result = self.databases.clone().into_iter().try_for_each(|database| {
            self.read_database(database, selection.pattern.as_deref(), &mut writer)
        });
        writer.finish(result)?;

        if let Some(note) = self.other_databases() {
            batcher.note(note)?;
        }
        Ok(())
    }

    fn read_database(
        &mut self,
        database: u64,
        pattern: Option<&str>,
        writer: &mut RedisWriter<'_>,
    ) -> anyhow::Result<()> {
        self.select_if_needed(database)?;
        let is_kvstore = self.is_kvstore();

        let mut cursor = 0;
        loop {
            let (next_cursor, keys) = self.scan(database, cursor, pattern)?;
            let count = keys.len() as u64;

            let mut copy = KeyCopy {
                connection: &mut self.connection,
                writer,
                bytes_read: &self.bytes_read,
                is_kvstore,
                copies_expiry_times: self.copies_expiry_times,
                field_deadlines: &self.field_deadlines,
            };
            copy.run(keys)?;
            self.keys_seen.fetch_add(count, Ordering::Relaxed);

            if next_cursor == 0 {
                return Ok(());
            }
            cursor = next_cursor;
        }
    }

    /// Returns the next cursor and one page of keys from the selected database.
    fn scan(
        &mut self,
        database: u64,
        cursor: u64,
        pattern: Option<&str>,
    ) -> anyhow::Result<(u64, Vec<RedisKey>)> {
        let mut command = cmd("SCAN");
        command.arg(cursor).arg("COUNT").arg(SCAN_COUNT);
        if let Some(pattern) = pattern {
            command.arg("MATCH").arg(pattern);
        }

        let (next_cursor, names): (u64, Vec<Vec<u8>>) =
            self.connection.run(&command)?.map_err(|error| scan_error(&error))?;
        let keys =
            names.into_iter().map(|name| RedisKey { database, name, expires_at_millis: None });
        Ok((next_cursor, keys.collect()))
    }

    /// Reports every reason why this server or user may not see all keys. The number of missing
    /// keys is unknown, so each reason counts as one skipped entry.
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
        let mut is_cluster = has_field(&self.info, "cluster_enabled:1");
        let is_in_database_0 = self.connection.database.unwrap_or(0) == 0;
        if self.info.is_empty() && is_in_database_0 {
            is_cluster = self.rejects_select_as_cluster()?;
        }
        if !is_cluster {
            return Ok(false);
        }

        let nodes = self.connection.run::<String>(cmd("CLUSTER").arg("NODES"))?;
        let owns_all_slots = nodes.is_ok_and(|nodes| nodes.lines().any(is_own_node_with_all_slots));
        Ok(!owns_all_slots)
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

fn check_server_is_usable(ping_error: &str, info: &str) -> anyhow::Result<()> {
    ensure!(
        !ping_error.starts_with("NOAUTH"),
        "Redis requires a password; use the URL redis://:PASSWORD@HOST:PORT"
    );
    ensure!(
        !ping_error.starts_with("LOADING") && !has_field(info, "loading:1"),
        "Redis is still loading its data; wait, and run the import again"
    );
    ensure!(
        !has_field(info, "redis_mode:sentinel") && !has_field(info, "server_mode:sentinel"),
        "the server is a Redis Sentinel; {SENTINEL_HINT}"
    );
    Ok(())
}

/// Returns whether a line of `CLUSTER NODES` describes the connected node and lists every slot.
fn is_own_node_with_all_slots(line: &str) -> bool {
    line.contains("myself") && line.ends_with(" 0-16383")
}

fn scan_error(error: &str) -> anyhow::Error {
    let hint = if error.starts_with("ERR") {
        "; if the server is a proxy or a Sentinel, use the address of the master, or import an \
         RDB file"
    } else {
        ""
    };
    anyhow!("Redis rejected SCAN: {}{hint}", error.trim_end())
}

/// Returns the Keyspace section of INFO. Returns `None` for kvstore, whose counts can be outdated.
fn exact_keyspace(info: &str) -> Option<&str> {
    let (_, keyspace) = info.split_once("# Keyspace")?;
    (!info.contains(KVSTORE_FIELD)).then_some(keyspace)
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
    let has_command = probe.is_err_and(|error| error.contains("wrong number of arguments"));

    let time = connection.run::<(i64, i64)>(&cmd("TIME"))?;
    let now = SystemClock::default().now().as_micros() / 1_000;
    let clocks_agree = time.is_ok_and(|(seconds, micros)| {
        let millis = seconds.saturating_mul(1_000).saturating_add(micros / 1_000);
        millis.abs_diff(now) <= REDIS_CLOCK_DIFFERENCE_MS_MAX
    });

    Ok(has_command && clocks_agree)
}
