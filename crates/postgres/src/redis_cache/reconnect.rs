//! Manages the Redis connection as a circuit breaker. The first error closes the connection for all
//! requests, and no request waits for Redis until it has been reopened.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU8, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use arc_swap::ArcSwapOption;
use kvstore_storage::OpenError;
use redis::{Client, RedisResult};
use tokio::sync::Notify;

use super::{
    client::client, config::CacheConfig, connection::CacheConnection, id_generator::IdGenerator,
    metrics::CacheMetrics, server_info::ConnectionError,
};
use crate::redis_cache::limits::{CACHE_PING_MS, CACHE_RETRY_MS_MAX, CACHE_RETRY_MS_MIN};

/// The values of `Reconnector::last_logged`, which keeps a cache state from being logged
/// repeatedly.
const LOGGED_NOTHING: u8 = 0;
const LOGGED_OFF: u8 = 1;
const LOGGED_ON: u8 = 2;

pub(super) struct Reconnector {
    client: Option<Client>,
    reply_timeout: Duration,
    current: ArcSwapOption<CacheConnection>,
    /// Notified when the current connection is discarded.
    disconnected: Notify,
    /// Notified when a new connection has been opened.
    pub(super) reconnected: Notify,
    last_logged: AtomicU8,
    /// The duration of the last health check, or 0 if there has been none.
    latency_micros: AtomicU64,
    ids: Arc<IdGenerator>,
    metrics: CacheMetrics,
}

impl Reconnector {
    /// Validates the configuration without connecting.
    pub(super) fn new(
        config: &CacheConfig,
        ids: Arc<IdGenerator>,
        metrics: CacheMetrics,
    ) -> Result<Self, OpenError> {
        let client = client(config).map_err(OpenError::Cache)?;
        Ok(Self {
            client,
            reply_timeout: config.times.reply_timeout,
            current: ArcSwapOption::empty(),
            disconnected: Notify::new(),
            reconnected: Notify::new(),
            last_logged: AtomicU8::new(LOGGED_NOTHING),
            latency_micros: AtomicU64::new(0),
            ids,
            metrics,
        })
    }

    /// Returns whether this node is configured with Redis, regardless of whether it is available.
    pub(super) const fn has_redis(&self) -> bool {
        self.client.is_some()
    }

    pub(super) fn current(&self) -> Option<Arc<CacheConnection>> {
        self.current.load_full()
    }

    /// Returns the latency of the last health check, if there has been one.
    pub(super) fn latency(&self) -> Option<Duration> {
        let micros = self.latency_micros.load(Ordering::Relaxed);
        let is_connected = self.current.load().is_some();
        (is_connected && micros > 0).then(|| Duration::from_micros(micros))
    }

    /// Returns the reply, or discards the connection and returns `None` if the command failed.
    pub(super) fn check_reply<T>(
        &self,
        connection: &Arc<CacheConnection>,
        reply: RedisResult<T>,
    ) -> Option<T> {
        match reply {
            Ok(reply) => Some(reply),
            Err(error) => {
                self.disconnect(connection, &error.to_string());
                None
            }
        }
    }

    /// Discards `connection` for all requests, if it is still the current one.
    pub(super) fn disconnect(&self, connection: &Arc<CacheConnection>, reason: &str) {
        self.metrics.errors.increment(1);
        let previous = self.current.compare_and_swap(connection, None);
        if previous.as_ref().is_some_and(|previous| Arc::ptr_eq(previous, connection)) {
            self.log_cache_off(reason);
            self.disconnected.notify_one();
        }
    }

    fn log_cache_off(&self, reason: &str) {
        let last_logged = self.last_logged.swap(LOGGED_OFF, Ordering::Relaxed);
        if last_logged != LOGGED_OFF {
            tracing::warn!(
                reason,
                "the cache is off because Redis is unavailable; requests go to the database until \
                 it is back"
            );
        }
    }

    /// Logs that the cache is on, unless that was the last state logged.
    pub(super) fn log_cache_on(&self) {
        let last_logged = self.last_logged.swap(LOGGED_ON, Ordering::Relaxed);
        if last_logged != LOGGED_ON {
            tracing::info!("the cache is on");
        }
    }

    /// Keeps a connection open and checks its health, until the task is aborted.
    pub(super) async fn run(self: Arc<Self>) {
        let Some(client) = &self.client else { return };

        loop {
            match self.current() {
                Some(connection) => self.monitor(&connection).await,
                None => self.connect_with_backoff(client).await,
            }
        }
    }

    /// Waits for one ping interval and then checks the connection, unless it is discarded first.
    async fn monitor(&self, connection: &Arc<CacheConnection>) {
        let ping_interval = Duration::from_millis(CACHE_PING_MS);
        let disconnect = tokio::time::timeout(ping_interval, self.disconnected.notified());
        let is_still_connected = disconnect.await.is_err();
        if is_still_connected {
            self.health_check(connection).await;
        }
    }

    async fn connect_with_backoff(&self, client: &Client) {
        let mut backoff = Duration::from_millis(CACHE_RETRY_MS_MIN);
        while let Err(error) = self.connect(client).await {
            self.metrics.errors.increment(1);
            self.log_cache_off(&error.to_string());
            tokio::time::sleep(backoff).await;
            backoff = (backoff * 2).min(Duration::from_millis(CACHE_RETRY_MS_MAX));
        }
    }

    async fn connect(&self, client: &Client) -> Result<(), ConnectionError> {
        // The connection identifies Redis's data by an ID that is stored in Redis, so a flush
        // removes the ID. `fresh_id` is stored if Redis has no ID yet.
        let fresh_id = self.ids.next();
        // Each reply has its own timeout, but a server that is not Redis may keep sending bytes
        // indefinitely.
        let opening = CacheConnection::open(client, self.reply_timeout, &fresh_id);
        let connection = tokio::time::timeout(self.reply_timeout * 4, opening)
            .await
            .map_err(|_| ConnectionError::Timeout)??;

        self.current.store(Some(Arc::new(connection)));
        self.reconnected.notify_waiters();
        Ok(())
    }

    async fn health_check(&self, connection: &Arc<CacheConnection>) {
        let start = Instant::now();
        let result = match connection.check_server().await {
            // A missing or different ID reveals a flush, even if no request encounters the flush.
            Ok(_) => connection.check_instance().await,
            Err(error) => Err(error),
        };

        match result {
            Ok(()) => {
                // Store at least 1, because 0 means that there has been no health check.
                let micros = u64::try_from(start.elapsed().as_micros()).unwrap_or(u64::MAX).max(1);
                self.latency_micros.store(micros, Ordering::Relaxed);
            }
            Err(error) => self.disconnect(connection, &error.to_string()),
        }
    }
}
