//! Starts Redis servers for tests and sends commands to them directly, bypassing the cache.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kvstore_testkit::RedisServer;
use redis::{AsyncConnectionConfig, FromRedisValue, aio::MultiplexedConnection};

use crate::postgres_failures::DEADLINE;

pub(crate) fn start(arguments: &[&str]) -> RedisServer {
    RedisServer::start(arguments).expect("Redis starts")
}

/// Runs a command on a separate connection.
pub(crate) async fn redis_command<T: FromRedisValue>(redis: &RedisServer, arguments: &[&str]) -> T {
    let mut connection = connect(redis).await;
    let mut command = redis::Cmd::new();
    command.arg(arguments);
    command.query_async(&mut connection).await.expect("a reply from Redis")
}

async fn connect(redis: &RedisServer) -> MultiplexedConnection {
    let client = redis::Client::open(redis.url()).expect("a URL");
    // The default timeouts of at most a second are too short for a busy machine.
    let config = AsyncConnectionConfig::new()
        .set_connection_timeout(Some(DEADLINE))
        .set_response_timeout(Some(DEADLINE));
    let connection = client.get_multiplexed_async_connection_with_config(&config).await;
    connection.expect("a connection to Redis")
}

/// An empty Redis server for the exclusive use of one case. It is reused afterwards, because
/// starting a server takes longer than most cases.
pub(crate) struct PooledRedis(Arc<RedisServer>);

impl PooledRedis {
    pub(crate) fn get() -> Self {
        let Some(idle) = idle_servers().pop() else { return Self(Arc::new(start(&[]))) };
        let mut connection = redis::Client::open(idle.url())
            .and_then(|client| client.get_connection())
            .expect("a connection to Redis");
        redis::cmd("FLUSHALL").exec(&mut connection).expect("an empty Redis");
        Self(idle)
    }

    pub(crate) fn url(&self) -> String {
        self.0.url()
    }
}

impl Drop for PooledRedis {
    fn drop(&mut self) {
        idle_servers().push(Arc::clone(&self.0));
    }
}

/// Returns the servers that are available for reuse.
fn idle_servers() -> MutexGuard<'static, Vec<Arc<RedisServer>>> {
    static IDLE_SERVERS: Mutex<Vec<Arc<RedisServer>>> = Mutex::new(Vec::new());
    IDLE_SERVERS.lock().unwrap_or_else(PoisonError::into_inner)
}
