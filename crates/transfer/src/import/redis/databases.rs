//! Finds the databases of a Redis server that an import reads, and switches between them.

use anyhow::{anyhow, ensure};
use kvstore_types::limits::REDIS_DATABASES;
use redis::{Value, cmd, pipe};

use super::{
    connection::{RedisConnection, parse_reply},
    server_info::ServerInfo,
};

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

    /// Returns the database in the URL, or else all databases, because any of them may get keys.
    pub(super) fn find_all(connection: &mut RedisConnection) -> anyhow::Result<Self> {
        match connection.database {
            Some(database) => Ok(Self { numbers: vec![database], is_select_forbidden: false }),
            None => Self::probe(connection),
        }
    }

    /// Finds the databases without INFO, by trying them in order until SELECT fails.
    pub(super) fn probe(connection: &mut RedisConnection) -> anyhow::Result<Self> {
        // Database 0 always exists.
        let mut found = Self { numbers: vec![0], is_select_forbidden: false };
        for database in 1..DATABASES_PROBED_MAX {
            if let Err(error) = try_select(connection, database)? {
                found.is_select_forbidden = error.starts_with("NOPERM");
                let is_answer = found.is_select_forbidden || error.starts_with("ERR");
                ensure!(is_answer, "cannot select database {database}: {error}");
                break;
            }
            found.numbers.push(database);
        }

        if found.numbers.len() > 1 {
            select(connection, 0)?;
        }
        Ok(found)
    }

    /// Returns each database with its number of keys, which is `None` if the user may not run DBSIZE.
    pub(super) fn sizes(
        &self,
        connection: &mut RedisConnection,
    ) -> anyhow::Result<Vec<(u64, Option<u64>)>> {
        let needs_select = self.needs_select(connection);
        let mut pipeline = pipe();
        for database in &self.numbers {
            if needs_select {
                pipeline.cmd("SELECT").arg(database);
            }
            pipeline.cmd("DBSIZE");
        }

        let mut replies = connection.run_all(&pipeline)?.into_iter();
        let mut sizes = Vec::new();
        for &database in &self.numbers {
            if needs_select {
                check_selection(database, parse_reply(replies.next()))?;
            }
            sizes.push((database, parse_reply(replies.next()).ok()));
        }
        Ok(sizes)
    }

    /// Returns the databases that may have keys now.
    pub(super) fn with_keys(&self, connection: &mut RedisConnection) -> anyhow::Result<Vec<u64>> {
        let mut sizes = self.sizes(connection)?;
        sizes.retain(|(_, size)| *size != Some(0));
        Ok(sizes.into_iter().map(|(database, _)| database).collect())
    }

    pub(super) fn select_if_needed(
        &self,
        connection: &mut RedisConnection,
        database: u64,
    ) -> anyhow::Result<()> {
        if self.needs_select(connection) { select(connection, database) } else { Ok(()) }
    }

    /// The only database is not selected, because some proxies do not support SELECT.
    fn needs_select(&self, connection: &RedisConnection) -> bool {
        let selected_on_connect = connection.database.unwrap_or(0);
        self.numbers != [selected_on_connect]
    }
}

pub(super) fn select(connection: &mut RedisConnection, database: u64) -> anyhow::Result<()> {
    check_selection(database, try_select(connection, database)?)
}

fn check_selection(database: u64, reply: Result<Value, String>) -> anyhow::Result<()> {
    match reply {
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
