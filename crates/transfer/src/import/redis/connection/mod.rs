//! The connection to the Redis server of an import, which runs commands synchronously.

mod connect;
mod key_errors;
mod reply_size;
mod slots;
mod url;

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use redis::{Cmd, FromRedisValue, Pipeline, Value, aio::MultiplexedConnection, cmd, pipe};
use tokio::runtime::{Builder, Runtime};

pub(crate) use self::connect::RedisLogin;
pub(super) use self::{
    connect::SENTINEL_HINT, key_errors::check_key_error, reply_size::ReplySize, slots::OwnedSlots,
};
use self::{
    connect::{PushReceiver, connect},
    url::{check_credentials, check_parameters, names_database, with_database_in_path},
};

/// The errors with which a server refuses every command for a while.
const PASSING_ERRORS: [&str; 5] = ["BUSY", "LOADING", "MASTERDOWN", "CLUSTERDOWN", "TRYAGAIN"];
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(500);

/// The source has not responded, but may do so later.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct SourceUnavailable(String);

/// A blocking connection, which must not be used from async code.
pub(super) struct RedisConnection {
    connection: MultiplexedConnection,
    /// This is an `Option` only so that `drop` can take ownership of the runtime.
    runtime: Option<Runtime>,
    /// The database that the URL names, if any.
    pub(super) database: Option<u64>,
    pub(super) reply_size: ReplySize,
}

impl RedisConnection {
    pub(super) fn open(login: &RedisLogin, pushes: PushReceiver) -> anyhow::Result<Self> {
        let RedisLogin { url, password, ca_file } = login;
        let scheme = url.split_once("://").unwrap_or_default().0;
        ensure!(!scheme.contains("sentinel"), "the URL names a Redis Sentinel; {SENTINEL_HINT}");
        check_credentials(url)?;
        check_parameters(url)?;
        let url = &with_database_in_path(url)?;

        // Pings and pushed messages need a thread that runs between the commands too.
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.context("failed to start the async runtime")?;

        let connecting = connect(url, password.as_deref(), ca_file.as_deref(), pushes);
        let (connection, database) = runtime.block_on(connecting)?;

        let database = if names_database(url) { u64::try_from(database).ok() } else { None };
        runtime.spawn(keep_alive(connection.clone()));
        Ok(Self { connection, runtime: Some(runtime), database, reply_size: ReplySize::UNKNOWN })
    }

    /// Returns one reply for each command. The error of a single command is one of the replies, unless
    /// it says that the whole server is unavailable.
    pub(super) fn run_all(&mut self, pipeline: &Pipeline) -> anyhow::Result<Vec<Value>> {
        let replies = self.exchange(pipeline)?;

        for reply in &replies {
            let Value::ServerError(error) = reply else { continue };
            if error.code() == "LOADING" {
                let text = "Redis is still loading its data, so wait until it is ready";
                bail!(SourceUnavailable(text.to_owned()));
            }
            if PASSING_ERRORS.contains(&error.code()) {
                let code = error.code();
                let details = error.details().unwrap_or_default();
                bail!(SourceUnavailable(format!("Redis is unavailable ({code} {details})")));
            }
        }
        Ok(replies)
    }

    /// Like [`Self::run_all`], but any error is a reply.
    pub(super) fn exchange(&mut self, pipeline: &Pipeline) -> anyhow::Result<Vec<Value>> {
        // The library rejects an empty pipeline.
        if pipeline.is_empty() {
            return Ok(Vec::new());
        }

        let replies = self.connection.send_packed_commands(pipeline, 0, pipeline.len());
        let runtime = self.runtime.as_ref().context("the connection to Redis is closed")?;
        let replies = runtime.block_on(replies);
        replies.with_context(|| SourceUnavailable("the connection to Redis failed".to_owned()))
    }

    /// Returns whether the server knows a command that needs arguments. None are sent, because the error
    /// for an unknown command repeats them, and binary data in an error breaks the connection.
    pub(super) fn has_command(&mut self, name: &str) -> anyhow::Result<bool> {
        let error = self.run::<Value>(&cmd(name))?.err().unwrap_or_default();
        Ok(error.contains("wrong number of arguments") || error.starts_with("NOPERM"))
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

/// Keeps Redis and proxies from closing a connection while the import waits for changes or for kvstore.
async fn keep_alive(mut connection: MultiplexedConnection) {
    loop {
        tokio::time::sleep(KEEP_ALIVE_INTERVAL).await;
        if connection.send_packed_command(&cmd("PING")).await.is_err() {
            return;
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
