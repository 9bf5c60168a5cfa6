//! A connection to one incarnation of a Redis server, and the commands that are sent over it.
//!
//! A connection never reconnects. After an error it is discarded (`reconnect.rs`), and its
//! replacement identifies the instance again. All replies on a connection therefore come from the
//! same process, so its knowledge of the instance stays valid.
//!
//! [The protocol](super) describes instances, markers, fill tokens and fills.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use kvstore_types::Key;
use redis::{AsyncConnectionConfig, Client, RedisResult, Value, aio::MultiplexedConnection};

use super::{
    limits::CACHE_TOKEN_MS,
    scripts::{self, INSTANCE_KEY, ScriptReply},
    server_info::{ConnectionError, check_configuration, field, is_memory_full},
};
use crate::boot_instant::BootInstant;

/// The maximum number of requests buffered for the socket. Further requests wait.
const PIPELINE_BUFFER_SIZE: usize = 1_024;
/// The TTL of the keys that the self-test of a new connection writes.
const SELF_TEST_TTL: Duration = Duration::from_secs(1);

pub(super) struct CacheConnection {
    connection: MultiplexedConnection,
    /// Identifies the Redis process and its data.
    pub(super) instance: Arc<str>,
    /// A reading of the Redis server's clock, in milliseconds.
    server_millis: u64,
    /// When `server_millis` was read.
    clock_read_at: BootInstant,
    reply_timeout: Duration,
    has_free_memory: AtomicBool,
}

impl CacheConnection {
    /// Connects to the server, checks its configuration and identifies the instance. `fresh_id`
    /// becomes the random part of the instance's identifier if it has none yet.
    pub(super) async fn open(
        client: &Client,
        reply_timeout: Duration,
        fresh_id: &str,
    ) -> Result<Self, ConnectionError> {
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(reply_timeout))
            .set_response_timeout(Some(reply_timeout))
            .set_pipeline_buffer_size(PIPELINE_BUFFER_SIZE);
        let mut connection = client.get_multiplexed_async_connection_with_config(&config).await?;

        let (seconds, micros): (u64, u64) = redis::cmd("TIME").query_async(&mut connection).await?;
        let opened = Self {
            connection,
            // `attach` fills this in.
            instance: "".into(),
            server_millis: seconds * 1_000 + micros / 1_000,
            clock_read_at: BootInstant::now(),
            reply_timeout,
            has_free_memory: AtomicBool::new(true),
        };
        opened.attach(fresh_id).await
    }

    /// Identifies the instance and loads the scripts.
    async fn attach(self, fresh_id: &str) -> Result<Self, ConnectionError> {
        let run_id = self.check_server().await?;

        let mut connection = self.connection.clone();
        for script in scripts::preloaded() {
            script.load_async(&mut connection).await?;
        }

        let mut attach = scripts::ATTACH.key(INSTANCE_KEY);
        let instance: String =
            attach.arg(run_id).arg(fresh_id).invoke_async(&mut connection).await?;

        let attached = Self { instance: instance.into(), ..self };
        attached.self_test(fresh_id).await?;
        Ok(attached)
    }

    /// Runs each command that requests depend on, using the empty key, which is never cached. This
    /// detects missing ACL permissions when connecting instead of on every write. `name` serves as
    /// both the marker and the token.
    async fn self_test(&self, name: &str) -> RedisResult<()> {
        let empty_key: &[u8] = b"";
        let payload: &[u8] = b"";
        let ttl_millis = millis(SELF_TEST_TTL);
        let [entry_key, ..] = scripts::redis_keys(empty_key);

        let mut commands = redis::pipe();
        commands.ignore_errors();
        commands.add_command(self.mark_command(std::iter::once(empty_key), name, SELF_TEST_TTL));
        commands.add_command(scripts::unmark(std::iter::once((empty_key, name))));
        commands.add_command(scripts::token(&self.instance, empty_key, name, ttl_millis));
        commands.add_command(scripts::fill(&self.instance, empty_key, name, ttl_millis, payload));
        commands.cmd("GET").arg(&entry_key).cmd("DEL").arg(&entry_key);

        // Ignore out-of-memory errors, because Redis then still accepts markers, which is
        // sufficient.
        for reply in self.send(&commands).await? {
            if let Err(error) = reply
                && !is_out_of_memory(&error)
            {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Checks the server's configuration and memory usage, and returns its run ID.
    pub(super) async fn check_server(&self) -> Result<String, ConnectionError> {
        let info: String = redis::cmd("INFO").query_async(&mut self.connection.clone()).await?;
        check_configuration(&info)?;

        let is_full = is_memory_full(&info)?;
        self.has_free_memory.store(!is_full, Ordering::Relaxed);

        Ok(field(&info, "run_id")?.to_owned())
    }

    /// Checks that the data has not been flushed or replaced since the connection was opened.
    pub(super) async fn check_instance(&self) -> Result<(), ConnectionError> {
        let instance: Option<String> =
            redis::cmd("GET").arg(INSTANCE_KEY).query_async(&mut self.connection.clone()).await?;
        if instance.as_deref() == Some(&*self.instance) {
            Ok(())
        } else {
            Err(ConnectionError::Replaced)
        }
    }

    /// Returns whether Redis has enough free memory for more values.
    pub(super) fn has_free_memory(&self) -> bool {
        self.has_free_memory.load(Ordering::Relaxed)
    }

    pub(super) async fn get(&self, key: &Key) -> RedisResult<Option<Bytes>> {
        let mut get = redis::cmd("GET");
        get.arg(value_key(key));

        match self.connection.clone().send_packed_command(&get).await? {
            Value::BulkString(bytes) => Ok(Some(bytes.into())),
            // Another program has stored a different type under the key. An empty payload counts as
            // corrupt, so the caller evicts the key instead of discarding the connection.
            Value::ServerError(error) if error.code() == "WRONGTYPE" => Ok(Some(Bytes::new())),
            Value::ServerError(error) => Err(error.into()),
            _ => Ok(None),
        }
    }

    /// Sets a write's invalidation marker on `keys`.
    pub(super) async fn mark(
        &self,
        keys: &[Key],
        mark: &str,
        ttl: Duration,
    ) -> RedisResult<ScriptReply> {
        let call = self.mark_command(keys.iter().map(Key::as_bytes), mark, ttl);
        Ok(ScriptReply::from_number(call.query_async(&mut self.connection.clone()).await?))
    }

    fn mark_command<'a>(
        &self,
        keys: impl Iterator<Item = &'a [u8]>,
        marker: &str,
        ttl: Duration,
    ) -> redis::Cmd {
        // The script rejects a command that arrives after this node has stopped waiting for the
        // reply. The deadline must be expressed in the time of the Redis server.
        let server_now = self.server_millis + millis(self.clock_read_at.elapsed());
        let deadline = server_now + millis(self.reply_timeout);
        scripts::mark(&self.instance, keys, marker, millis(ttl), deadline)
    }

    /// Requests a token that permits filling `key`.
    pub(super) async fn token(&self, key: &Key, token: &str) -> RedisResult<ScriptReply> {
        let call = scripts::token(&self.instance, key.as_bytes(), token, CACHE_TOKEN_MS);
        match call.query_async(&mut self.connection.clone()).await {
            Ok(number) => Ok(ScriptReply::from_number(number)),
            Err(error) if is_out_of_memory(&error) => Ok(ScriptReply::Rejected),
            Err(error) => Err(error),
        }
    }

    /// Sends a pipeline and returns a separate result for each command.
    pub(super) async fn send(
        &self,
        pipeline: &redis::Pipeline,
    ) -> RedisResult<Vec<RedisResult<Value>>> {
        pipeline.query_async(&mut self.connection.clone()).await
    }
}

/// Returns whether Redis rejected a command because it is out of memory.
pub(super) fn is_out_of_memory(error: &redis::RedisError) -> bool {
    error.code() == Some("OOM")
}

/// Returns the Redis key under which the entry for `key` is cached.
pub(super) fn value_key(key: &Key) -> Vec<u8> {
    let [value, ..] = scripts::redis_keys(key.as_bytes());
    value
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
