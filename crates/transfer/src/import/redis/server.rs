//! Connects to a running Redis server, lists its keys with `SCAN` and copies them. An import only
//! sends commands that read, so a user with the ACL categories `@read` and `@connection` is enough.
//! The function libraries also need `FUNCTION LIST`, and following the server needs `INFO`.
//!
//! `RedisConnection::run` returns two nested results. The outer error is an unavailable server. The
//! inner error is the message with which Redis rejected the command. It may only lead to a slower check,
//! a reported loss or a failure, unless it shows that the server lacks the feature.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, anyhow, ensure};
use redis::{Value, cmd};
use tokio_util::sync::CancellationToken;

use super::{
    compatibility,
    connection::{OwnedSlots, RedisConnection, RedisLogin},
    databases::SourceDatabases,
    expiry_mode::ExpiryMode,
    field_deadlines::FieldDeadlines,
    key_copy::KeyCopy,
    missing_keys::is_cluster_node,
    server_history::ServerHistory,
    server_info::ServerInfo,
    tracking::{ChangeTracker, ReportedChanges},
    visitor::RedisKey,
    writer::RedisWriter,
};
use crate::import::batcher::Batcher;

const NO_TRACKING: &str = "--follow needs client tracking, which this server or user lacks. It \
    requires Redis 6 or later, no proxy, and the ACL category @connection. Stop the programs that \
    write to Redis, and import without --follow";
const NO_CHANGE_CHECK: &str = "the import needs client tracking to notice changes, which this \
    server or user lacks. Allow the Redis user the ACL category @connection, or stop the programs \
    that write to Redis and use --allow-changes";
const NO_INFO: &str = "--follow needs INFO to notice a restart or SWAPDB; allow the Redis user to \
    run INFO, or stop the programs that write to Redis and import without --follow";

/// What an import does about the writes that Redis receives while it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceChanges {
    Ignore,
    /// Reports a change in the end, if the server supports tracking.
    Detect,
    /// Copies the changes until a signal arrives. A lost server may take `retry_for` to return.
    Follow {
        retry_for: Duration,
    },
}

/// A connected Redis server to import from.
pub(crate) struct RedisSource {
    pub(super) connection: RedisConnection,
    pub(super) info: ServerInfo,
    pub(super) databases: SourceDatabases,
    pub(super) expiry_mode: ExpiryMode,
    /// The slots of a Redis Cluster node.
    pub(super) slots: Option<OwnedSlots>,
    history: Option<ServerHistory>,
    field_deadlines: FieldDeadlines,
    tracker: Option<ChangeTracker>,
    login: RedisLogin,
    pattern: Option<String>,
    pub(crate) changes: SourceChanges,
    /// Asks an import that follows the server for its last pass.
    pub(crate) finish: CancellationToken,
    /// Describes a change that the copy may have missed.
    pub(crate) missed_change: Arc<OnceLock<String>>,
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
        login: RedisLogin,
        pattern: Option<String>,
        changes: SourceChanges,
    ) -> anyhow::Result<Self> {
        let mut connection = RedisConnection::open(&login, None)?;
        let ping_error = connection.run::<Value>(&cmd("PING"))?.err().unwrap_or_default();
        ensure!(
            !ping_error.starts_with("NOAUTH"),
            "Redis requires a password; set the variable REDISCLI_AUTH to it"
        );

        // A further connection can make a full server evict keys, so the count starts before it.
        let mut info = ServerInfo::read(&mut connection)?;
        let history = ServerHistory::start(&mut connection, &info)?;

        // Tracking starts before INFO lists the databases, so that no write falls in between.
        let tracker = (changes != SourceChanges::Ignore)
            .then(|| ChangeTracker::start(&login, pattern.clone()))
            .transpose();
        info.refresh(&mut connection)?;
        let is_cluster = is_cluster_node(&mut connection, &info)?;
        let slots = is_cluster.then(|| OwnedSlots::read(&mut connection)).transpose()?;

        let expiry_mode = ExpiryMode::detect(&mut connection)?;
        let field_deadlines = FieldDeadlines::detect(&mut connection, &info, expiry_mode)?;
        let (tracker, databases) = match changes {
            SourceChanges::Follow { .. } => {
                let tracker = tracker.context(NO_TRACKING)?;
                ensure!(history.is_some(), NO_INFO);
                (tracker, SourceDatabases::find_all(&mut connection)?)
            }
            SourceChanges::Detect if info.has_greeting() => {
                (tracker.context(NO_CHANGE_CHECK)?, SourceDatabases::find(&mut connection, &info)?)
            }
            SourceChanges::Ignore | SourceChanges::Detect => {
                (tracker.unwrap_or_default(), SourceDatabases::find(&mut connection, &info)?)
            }
        };
        let key_count = databases.sizes(&mut connection)?.into_iter().map(|(_, size)| size).sum();

        Ok(Self {
            connection,
            info,
            databases,
            expiry_mode,
            slots,
            history,
            field_deadlines,
            tracker,
            login,
            pattern,
            changes,
            finish: CancellationToken::new(),
            missed_change: Arc::default(),
            is_supported: None,
            key_count,
            keys_seen: Arc::default(),
            bytes_read: Arc::default(),
        })
    }

    /// Replaces the connection, and starts tracking again if it was lost. The caller must then call
    /// [`Self::review_history`] before it reads a key.
    pub(super) fn reconnect(&mut self) -> anyhow::Result<()> {
        self.connection = RedisConnection::open(&self.login, None)?;
        self.connection.run::<Value>(&cmd("PING"))?.map_err(anyhow::Error::msg)?;
        if self.tracker.is_none() {
            self.tracker = Some(ChangeTracker::start(&self.login, self.pattern.clone())?);
        }
        Ok(())
    }

    /// Reads INFO again. See [`ServerHistory::advance`].
    pub(super) fn review_history(&mut self) -> anyhow::Result<bool> {
        self.info.refresh(&mut self.connection)?;
        let Some(history) = &mut self.history else { return Ok(false) };
        history.advance(&mut self.connection, &self.info)
    }

    pub(super) fn evicted_keys(&self) -> u64 {
        self.history.as_ref().map_or(0, ServerHistory::evicted_keys)
    }

    /// Fails if the server is a cluster node whose slots have changed.
    pub(super) fn check_slots(&mut self) -> anyhow::Result<()> {
        let Some(slots) = &self.slots else { return Ok(()) };
        slots.check_unchanged(&mut self.connection)
    }

    pub(crate) const fn is_followed(&self) -> bool {
        matches!(self.changes, SourceChanges::Follow { .. })
    }

    pub(super) const fn is_tracked(&self) -> bool {
        self.tracker.is_some()
    }

    /// See [`ChangeTracker::take`].
    pub(super) fn take_changes(&mut self) -> anyhow::Result<ReportedChanges> {
        let changes = self.tracker.as_mut().context("the server is not tracked")?.take();
        if changes.is_err() {
            self.tracker = None;
        }
        changes
    }

    /// In a dry run, names the commands that the server has served and that kvstore lacks.
    pub(super) fn report_compatibility(&mut self, batcher: &Batcher) -> anyhow::Result<()> {
        if let Some(is_supported) = self.is_supported
            && !self.info.is_kvstore()
        {
            for note in compatibility::notes(&mut self.connection, is_supported)? {
                batcher.note(note)?;
            }
        }
        Ok(())
    }

    pub(super) fn select(&mut self, database: u64) -> anyhow::Result<()> {
        self.databases.select_if_needed(&mut self.connection, database)
    }

    /// See [`SourceDatabases::sizes`].
    pub(super) fn database_sizes(&mut self) -> anyhow::Result<Vec<(u64, Option<u64>)>> {
        self.databases.sizes(&mut self.connection)
    }

    /// Returns the next cursor and one page of names from the selected database.
    pub(super) fn scan(&mut self, cursor: u64) -> anyhow::Result<(u64, Vec<Vec<u8>>)> {
        let mut command = cmd("SCAN");
        command.arg(cursor).arg("COUNT").arg(self.keys_per_page());
        if let Some(pattern) = &self.pattern {
            command.arg("MATCH").arg(pattern);
        }
        self.connection.run(&command)?.map_err(|error| scan_error(&error))
    }

    /// Selects a database, and passes its names to `visit`.
    pub(super) fn for_each_page(
        &mut self,
        database: u64,
        mut visit: impl FnMut(&mut Self, Vec<Vec<u8>>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.select(database)?;
        let mut cursor = 0;
        loop {
            let (next_cursor, names) = self.scan(cursor)?;
            visit(self, names)?;
            if next_cursor == 0 {
                return Ok(());
            }
            cursor = next_cursor;
        }
    }

    pub(super) fn keys_per_page(&self) -> usize {
        self.connection.reply_size.keys_per_page()
    }

    /// Counts scanned keys for the progress report.
    pub(super) fn count_seen(&self, keys: usize) {
        self.keys_seen.fetch_add(keys as u64, Ordering::Relaxed);
    }

    /// Copies the keys with these names from `database`, which must be selected.
    pub(super) fn copy_keys(
        &mut self,
        database: u64,
        names: impl IntoIterator<Item = Vec<u8>>,
        writer: &mut RedisWriter<'_>,
    ) -> anyhow::Result<()> {
        let keys =
            names.into_iter().map(|name| RedisKey { database, name, expires_at_millis: None });
        let keys = keys.collect();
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
    pub(super) fn other_databases(&self) -> Option<String> {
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
