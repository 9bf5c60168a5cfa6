//! A Redis for tests, and a way to talk to it past the cache.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kvstore_testkit::Redis;
use redis::{FromRedisValue, aio::MultiplexedConnection};

pub(crate) fn start(arguments: &[&str]) -> Redis {
    Redis::start(arguments).expect("Redis starts")
}

/// A command from the side.
pub(crate) async fn ask<T: FromRedisValue>(redis: &Redis, words: &[&str]) -> T {
    let mut connection = connect(redis).await;
    let mut command = redis::Cmd::new();
    command.arg(words);
    command.query_async(&mut connection).await.expect("an answer of Redis")
}

async fn connect(redis: &Redis) -> MultiplexedConnection {
    let client = redis::Client::open(redis.url()).expect("a URL");
    client.get_multiplexed_async_connection().await.expect("a connection to Redis")
}

/// An empty server that one case has to itself. The next case gets it afterwards: starting one takes longer than most cases.
pub(crate) struct OfOneCase(Arc<Redis>);

impl OfOneCase {
    pub(crate) fn get() -> Self {
        let Some(left) = left().pop() else { return Self(Arc::new(start(&[]))) };
        let mut connection = redis::Client::open(left.url())
            .and_then(|client| client.get_connection())
            .expect("a connection to Redis");
        redis::cmd("FLUSHALL").exec(&mut connection).expect("an empty Redis");
        Self(left)
    }

    pub(crate) fn url(&self) -> String {
        self.0.url()
    }
}

impl Drop for OfOneCase {
    fn drop(&mut self) {
        left().push(Arc::clone(&self.0));
    }
}

/// Servers that cases have left.
fn left() -> MutexGuard<'static, Vec<Arc<Redis>>> {
    static LEFT: Mutex<Vec<Arc<Redis>>> = Mutex::new(Vec::new());
    LEFT.lock().unwrap_or_else(PoisonError::into_inner)
}
