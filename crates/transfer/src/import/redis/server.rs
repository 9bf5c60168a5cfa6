//! Connects to a running Redis server, lists its keys with `SCAN` and copies them. An import only
//! sends commands that read, so a user with the ACL categories `@read` and `@connection` is enough.
//! Only the function libraries need more, namely `FUNCTION LIST`.
//!
//! `RedisConnection::run` returns two nested results. The outer error is a failed connection. The
//! inner error is the message with which Redis rejected the command, which is often tolerated.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use anyhow::anyhow;
use redis::{Value, cmd};

use super::{
    compatibility,
    connection::RedisConnection,
    databases::SourceDatabases,
    expiry_mode::ExpiryMode,
    field_deadlines::FieldDeadlines,
    key_copy::KeyCopy,
    libraries::read_libraries,
    missing_keys::report_missing_keys,
    selection::KeySelection,
    server_info::{ServerInfo, check_server_is_usable},
    visitor::RedisKey,
    writer::RedisWriter,
};
use crate::import::batcher::Batcher;

/// The COUNT argument of each SCAN.
const SCAN_COUNT: usize = 1_000;

/// A connected Redis server to import from.
pub(crate) struct RedisSource {
    connection: RedisConnection,
    info: ServerInfo,
    databases: SourceDatabases,
    expiry_mode: ExpiryMode,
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
    pub(crate) fn connect(
        url: &str,
        password: Option<&str>,
        ca_file: Option<&Path>,
    ) -> anyhow::Result<Self> {
        let mut connection = RedisConnection::open(url, password, ca_file)?;

        let ping_error = connection.run::<Value>(&cmd("PING"))?.err().unwrap_or_default();
        let info = ServerInfo(connection.run(&cmd("INFO"))?.unwrap_or_default());
        check_server_is_usable(&ping_error, &info)?;

        let expiry_mode = ExpiryMode::detect(&mut connection)?;
        let field_deadlines =
            FieldDeadlines::detect(&mut connection, info.exact_keyspace(), expiry_mode)?;
        let databases = SourceDatabases::find(&mut connection, &info)?;
        let key_count = databases.count_keys(&mut connection)?;

        Ok(Self {
            connection,
            info,
            databases,
            expiry_mode,
            field_deadlines,
            is_supported: None,
            key_count,
            keys_seen: Arc::default(),
            bytes_read: Arc::default(),
        })
    }

    /// Passes the selected keys to the batcher.
    pub(crate) fn read(
        &mut self,
        selection: &KeySelection,
        batcher: &mut Batcher,
    ) -> anyhow::Result<()> {
        if let Some(is_supported) = self.is_supported
            && !self.info.is_kvstore()
        {
            for note in compatibility::notes(&mut self.connection, is_supported)? {
                batcher.note(note)?;
            }
        }
        report_missing_keys(&mut self.connection, &self.info, &self.databases, batcher)?;

        // A `--prefix` that starts with `db<n>:` moves this source database to database `n`.
        let moved_database = self.connection.database.unwrap_or(0);
        let selection = &KeySelection { moved_database, ..selection.clone() };
        let mut writer = RedisWriter::new(batcher, selection);
        read_libraries(&mut self.connection, &self.info, &mut writer)?;
        let result = self.databases.numbers.clone().into_iter().try_for_each(|database| {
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
        self.databases.select_if_needed(&mut self.connection, database)?;

        let mut cursor = 0;
        loop {
            let (next_cursor, keys) = self.scan(database, cursor, pattern)?;
            let count = keys.len() as u64;

            self.copy_keys(keys, writer)?;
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

    fn copy_keys(
        &mut self,
        keys: Vec<RedisKey>,
        writer: &mut RedisWriter<'_>,
    ) -> anyhow::Result<()> {
        let mut copy = KeyCopy {
            connection: &mut self.connection,
            writer,
            bytes_read: &self.bytes_read,
            expiry_mode: self.expiry_mode,
            field_deadlines: &self.field_deadlines,
        };

        // On a kvstore server, string commands also succeed on a hash, so the type of every key
        // must be checked.
        let uncopied = if self.info.is_kvstore() { keys } else { copy.copy_strings(keys)? };
        copy.copy_by_type(&uncopied)
    }

    /// Returns a notice that lists the other databases that contain keys, if any.
    fn other_databases(&self) -> Option<String> {
        let imported = self.connection.database?;
        let others = self.info.databases_with_keys().filter(|database| *database != imported);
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
        "; if the server is a proxy or a Sentinel, use the address of the master, or import an \
         RDB file"
    } else {
        ""
    };
    anyhow!("Redis rejected SCAN: {}{hint}", error.trim_end())
}
