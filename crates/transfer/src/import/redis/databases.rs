//! Finds the databases of a Redis server that an import reads, and switches between them.

use anyhow::anyhow;
use kvstore_types::limits::REDIS_DATABASES;
use redis::{Value, cmd};

use super::{connection::RedisConnection, server_info::ServerInfo};

/// The maximum number of databases that are found with SELECT if INFO is not available.
const DATABASES_PROBED_MAX: u64 = 16 * REDIS_DATABASES as u64;

pub(super) struct SourceDatabases {
    pub(super) numbers: Vec<u64>,
    /// Whether the user may not run SELECT, so that other databases may have been missed.
    pub(super) is_select_forbidden: bool,
}

impl SourceDatabases {
    /// Returns the database in the URL, or else all databases that may have keys.
    pub(super) fn find(
        connection: &mut RedisConnection,
        info: &ServerInfo,
    ) -> anyhow::Result<Self> {
        let numbers = match connection.database {
            Some(database) => vec![database],
            // The key counts in kvstore's INFO can be outdated.
            None if info.is_kvstore() => (0..REDIS_DATABASES.into()).collect(),
            None if info.exact_keyspace().is_some() => info.databases_with_keys().collect(),
            None => return Self::probe(connection),
        };
        Ok(Self { numbers, is_select_forbidden: false })
    }

    /// Finds the databases without INFO, by trying them in order until SELECT fails.
    fn probe(connection: &mut RedisConnection) -> anyhow::Result<Self> {
        // Database 0 always exists.
        let mut found = Self { numbers: vec![0], is_select_forbidden: false };
        for database in 1..DATABASES_PROBED_MAX {
            if let Err(error) = try_select(connection, database)? {
                found.is_select_forbidden = error.starts_with("NOPERM");
                break;
            }
            found.numbers.push(database);
        }

        if found.numbers.len() > 1 {
            select(connection, 0)?;
        }
        Ok(found)
    }

    /// Returns the total number of keys, or `None` if the user is not allowed to run DBSIZE.
    pub(super) fn count_keys(
        &self,
        connection: &mut RedisConnection,
    ) -> anyhow::Result<Option<u64>> {
        let mut counts = Vec::new();
        for &database in &self.numbers {
            self.select_if_needed(connection, database)?;
            counts.push(connection.run::<u64>(&cmd("DBSIZE"))?.ok());
        }
        Ok(counts.into_iter().sum())
    }

    /// Selects a database unless it is the only one, because some proxies do not support SELECT.
    pub(super) fn select_if_needed(
        &self,
        connection: &mut RedisConnection,
        database: u64,
    ) -> anyhow::Result<()> {
        let selected_on_connect = connection.database.unwrap_or(0);
        if self.numbers == [selected_on_connect] {
            return Ok(());
        }
        select(connection, database)
    }
}

pub(super) fn select(connection: &mut RedisConnection, database: u64) -> anyhow::Result<()> {
    match try_select(connection, database)? {
        Ok(_) => Ok(()),
        Err(error) => Err(anyhow!("cannot select database {database}: {error}")),
    }
}

/// The inner error is the message with which Redis rejected the command.
pub(super) fn try_select(
    connection: &mut RedisConnection,
    database: u64,
) -> anyhow::Result<Result<Value, String>> {
    connection.run(cmd("SELECT").arg(database))
}
