//! The connection to the Redis server of an import, which runs commands synchronously.

use std::time::Duration;

use anyhow::{Context, ensure};
use redis::{Cmd, FromRedisValue, Pipeline, Value, aio::MultiplexedConnection, cmd, pipe};
use tokio::runtime::{Builder, Runtime};

use super::{
    connect::{PushReceiver, RedisLogin, SENTINEL_HINT, connect},
    url::{check_credentials, names_database, with_database_in_path},
};

const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(500);

/// A blocking connection, which must not be used from async code.
pub(super) struct RedisConnection {
    connection: MultiplexedConnection,
    /// This is an `Option` only so that `drop` can take ownership of the runtime.
    runtime: Option<Runtime>,
    /// The database that the URL names, if any.
    pub(super) database: Option<u64>,
}

impl RedisConnection {
    pub(super) fn open(login: &RedisLogin, pushes: PushReceiver) -> anyhow::Result<Self> {
        let RedisLogin { url, password, ca_file } = login;
        let scheme = url.split_once("://").unwrap_or_default().0;
        ensure!(!scheme.contains("sentinel"), "the URL names a Redis Sentinel; {SENTINEL_HINT}");
        check_credentials(url)?;
        let url = &with_database_in_path(url)?;

        // Pushed messages arrive between the commands too, so they need a thread that reads them.
        let runtime = if pushes.is_some() {
            Builder::new_multi_thread().worker_threads(1).enable_all().build()
        } else {
            Builder::new_current_thread().enable_all().build()
        };
        let runtime = runtime.context("failed to start the async runtime")?;

        let connecting = connect(url, password.as_deref(), ca_file.as_deref(), pushes);
        let (connection, database) = runtime.block_on(connecting)?;

        let database = if names_database(url) { u64::try_from(database).ok() } else { None };
        Ok(Self { connection, runtime: Some(runtime), database })
    }

    /// Keeps Redis and proxies from closing a connection that only receives pushed messages.
    pub(super) fn keep_alive(&self) {
        let Some(runtime) = &self.runtime else { return };
        let mut connection = self.connection.clone();

        runtime.spawn(async move {
            while connection.send_packed_command(&cmd("PING")).await.is_ok() {
                tokio::time::sleep(KEEP_ALIVE_INTERVAL).await;
            }
        });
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
