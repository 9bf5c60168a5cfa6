//! The connection to the Redis server of an import, which runs commands synchronously.

use std::path::Path;

use anyhow::{Context, ensure};
use redis::{Cmd, FromRedisValue, Pipeline, Value, aio::MultiplexedConnection, pipe};
use tokio::runtime::Runtime;

use super::{
    connect::{SENTINEL_HINT, connect},
    url::{check_credentials, names_database, with_database_in_path},
};

/// A blocking connection, which must not be used from async code.
pub(super) struct RedisConnection {
    connection: MultiplexedConnection,
    /// This is an `Option` only so that `drop` can take ownership of the runtime.
    runtime: Option<Runtime>,
    /// The database that the URL names, if any.
    pub(super) database: Option<u64>,
}

impl RedisConnection {
    pub(super) fn open(
        url: &str,
        password: Option<&str>,
        ca_file: Option<&Path>,
    ) -> anyhow::Result<Self> {
        let scheme = url.split_once("://").unwrap_or_default().0;
        ensure!(!scheme.contains("sentinel"), "the URL names a Redis Sentinel; {SENTINEL_HINT}");
        check_credentials(url)?;
        let url = &with_database_in_path(url)?;

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .context("failed to start the async runtime")?;
        let (connection, database) = runtime.block_on(connect(url, password, ca_file))?;

        let database = if names_database(url) { u64::try_from(database).ok() } else { None };
        Ok(Self { connection, runtime: Some(runtime), database })
    }

    /// Returns one reply for each command. The error of a single command is one of the replies.
    pub(super) fn run_all(&mut self, pipeline: &Pipeline) -> anyhow::Result<Vec<Value>> {
        // The library rejects an empty pipeline.
        if pipeline.is_empty() {
            return Ok(Vec::new());
        }

        let replies = self.connection.send_packed_commands(pipeline, 0, pipeline.len());
        let runtime = self.runtime.as_ref().context("the connection to Redis is closed")?;
        runtime.block_on(replies).context("the connection to Redis failed")
    }

    /// Runs one command. The inner error is the message with which Redis rejected it.
    pub(super) fn run<T: FromRedisValue>(
        &mut self,
        command: &Cmd,
    ) -> anyhow::Result<Result<T, String>> {
        let mut replies = self.run_all(pipe().add_command(command.clone()))?;
        Ok(parse_reply(replies.pop()))
    }
}

impl Drop for RedisConnection {
    /// Shuts down the runtime without blocking. If an import fails before it starts, the connection
    /// is dropped in async code, where a blocking shutdown would panic.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Converts a reply, or returns the message of an error reply.
pub(super) fn parse_reply<T: FromRedisValue>(reply: Option<Value>) -> Result<T, String> {
    match reply.ok_or("the reply is missing")? {
        Value::ServerError(error) => {
            Err(format!("{} {}", error.code(), error.details().unwrap_or_default()))
        }
        value => T::from_redis_value(value).map_err(|_| "the reply has an unexpected form".into()),
    }
}
