//! Reconnecting to Redis, with a circuit breaker: the first error ends the one connection for all requests, and while there is none
//! nobody waits for Redis.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU8, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use arc_swap::ArcSwapOption;
use kvstore_storage::OpenError;
use kvstore_tls as tls;
use redis::{Client, ConnectionAddr, IntoConnectionInfo, RedisResult, TlsCertificates};
use tokio::sync::Notify;

use super::{
    config::CacheConfig,
    connection::{Connection, ConnectionError},
    id_generator::IdGenerator,
    metrics::CacheMetrics,
};
use crate::redis_cache::limits::{CACHE_PING_MS, CACHE_RETRY_MS_MAX, CACHE_RETRY_MS_MIN};

/// A client of the Redis that the settings name, if they name one.
pub(super) fn client(config: &CacheConfig) -> Result<Option<Client>, String> {
    config.url.as_deref().map(|url| build_client(url, config)).transpose()
}

fn build_client(url: &str, config: &CacheConfig) -> Result<Client, String> {
    let info = url.into_connection_info().map_err(|error| error.to_string())?;
    let tcp = info.tcp_settings().clone().set_nodelay(true);
    let info = info.set_tcp_settings(tcp);
    let secure = match info.addr() {
        ConnectionAddr::TcpTls { insecure, .. } => Some(*insecure),
        _ => None,
    };
    match (secure, &config.ca_file) {
        (Some(true), _) => {
            Err("#insecure is not taken: TLS with a server that anybody may be; name its authority by --redis-ca-file".into())
        }
        (None, Some(_)) => Err("certificates for Redis are given (--redis-ca-file), and the URL is not a rediss:// one".into()),
        (Some(false), Some(path)) => {
            let certificates = TlsCertificates { client_tls: None, root_cert: Some(tls::read_ca_pem(path)?) };
            Client::build_with_tls(info, certificates).map_err(|error| error.to_string())
        }
        (Some(false), None) => {
            tls::load_system_roots()?;
            Client::open(info).map_err(|error| error.to_string())
        }
        (None, None) => Client::open(info).map_err(|error| error.to_string()),
    }
}

const LOGGED_NOTHING: u8 = 0;
const LOGGED_OFF: u8 = 1;
const LOGGED_ON: u8 = 2;

pub(super) struct Reconnector {
    client: Option<Client>,
    reply_timeout: Duration,
    current: ArcSwapOption<Connection>,
    /// A connection was given up, or the last one is to be.
    disconnected: Notify,
    /// A new connection is there.
    pub(super) reconnected: Notify,
    last_logged: AtomicU8,
    latency_micros: AtomicU64,
    ids: Arc<IdGenerator>,
    metrics: CacheMetrics,
}

impl Reconnector {
    /// Takes note of where Redis is. Nothing is connected yet.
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

    /// Whether this node has a Redis, be it there or not.
    pub(super) const fn has_redis(&self) -> bool {
        self.client.is_some()
    }

    pub(super) fn current(&self) -> Option<Arc<Connection>> {
        self.current.load_full()
    }

    /// How long the last look at Redis took, once there was one.
    pub(super) fn latency(&self) -> Option<Duration> {
        let micros = self.latency_micros.load(Ordering::Relaxed);
        self.current.load().as_ref().filter(|_| micros > 0).map(|_| Duration::from_micros(micros))
    }

    /// The answer, if it is none that ends the connection.
    pub(super) fn check_reply<T>(
        &self,
        connection: &Arc<Connection>,
        reply: RedisResult<T>,
    ) -> Option<T> {
        reply.map_err(|error| self.disconnect(connection, &error.to_string())).ok()
    }

    /// Ends a connection for all, if it is still the one in use.
    pub(super) fn disconnect(&self, connection: &Arc<Connection>, reason: &str) {
        self.metrics.errors.increment(1);
        let previous = self.current.compare_and_swap(connection, None);
        if previous.as_ref().is_some_and(|previous| Arc::ptr_eq(previous, connection)) {
            self.log_off(reason);
            self.disconnected.notify_one();
        }
    }

    fn log_off(&self, reason: &str) {
        if self.last_logged.swap(LOGGED_OFF, Ordering::Relaxed) != LOGGED_OFF {
            tracing::warn!(
                reason,
                "the cache is off: Redis does not serve; requests go to the database until it does"
            );
        }
    }

    /// Says, if it was not said last, that hits are answered from now on.
    pub(super) fn log_on(&self) {
        if self.last_logged.swap(LOGGED_ON, Ordering::Relaxed) != LOGGED_ON {
            tracing::info!("the cache is on");
        }
    }

    pub(super) async fn run(self: Arc<Self>) {
        let Some(client) = &self.client else { return };
        let mut wait = Duration::from_millis(CACHE_RETRY_MS_MIN);
        loop {
            let Some(connection) = self.current() else {
                match self.connect(client).await {
                    Ok(()) => wait = Duration::from_millis(CACHE_RETRY_MS_MIN),
                    Err(error) => {
                        self.metrics.errors.increment(1);
                        self.log_off(&error.to_string());
                        tokio::time::sleep(wait).await;
                        wait = (wait * 2).min(Duration::from_millis(CACHE_RETRY_MS_MAX));
                    }
                }
                continue;
            };
            if tokio::time::timeout(
                Duration::from_millis(CACHE_PING_MS),
                self.disconnected.notified(),
            )
            .await
            .is_err()
            {
                self.health_check(&connection).await;
            }
        }
    }

    async fn connect(&self, client: &Client) -> Result<(), ConnectionError> {
        let fresh_id = self.ids.next();
        // Each answer has a time of its own; something that is not Redis may keep giving bytes.
        let opening = Connection::open(client, self.reply_timeout, &fresh_id);
        let connection = tokio::time::timeout(self.reply_timeout * 4, opening)
            .await
            .map_err(|_| ConnectionError::Timeout)??;
        self.current.store(Some(Arc::new(connection)));
        self.reconnected.notify_waiters();
        Ok(())
    }

    async fn health_check(&self, connection: &Arc<Connection>) {
        let start = Instant::now();
        let result = match connection.check_server().await {
            // A flush is noticed where nothing else would meet it.
            Ok(_) => connection.check_instance().await,
            Err(error) => Err(error),
        };
        match result {
            Ok(()) => self.latency_micros.store(
                u64::try_from(start.elapsed().as_micros()).unwrap_or(u64::MAX).max(1),
                Ordering::Relaxed,
            ),
            Err(error) => self.disconnect(connection, &error.to_string()),
        }
    }
}
