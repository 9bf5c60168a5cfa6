//! Limits the number of database connections. If the database rejects a connection because of
//! `max_connections` or a role or database limit, the limit is lowered temporarily, and requests
//! wait for one of the open connections.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout_at,
};

use super::limits::DATABASE_CONNECTION_LIMIT_PAUSE_MS;

/// A permit to use one connection.
pub(super) type DatabasePermit = OwnedSemaphorePermit;

#[derive(Clone)]
pub(super) struct ConnectionLimiter(Arc<LimiterState>);

struct LimiterState {
    permits: Arc<Semaphore>,
    withheld: Mutex<WithheldPermits>,
}

/// Permits that are withheld because the database rejected their connections.
#[derive(Default)]
struct WithheldPermits {
    count: usize,
    since: Option<Instant>,
}

impl ConnectionLimiter {
    pub(super) fn new(connections: usize) -> Self {
        Self(Arc::new(LimiterState {
            permits: Arc::new(Semaphore::new(connections)),
            withheld: Mutex::default(),
        }))
    }

    /// Waits for a permit. Returns `None` if none becomes available before `until`.
    pub(super) async fn acquire(&self, until: tokio::time::Instant) -> Option<DatabasePermit> {
        self.refill();
        timeout_at(until, Arc::clone(&self.0.permits).acquire_owned()).await.ok()?.ok()
    }

    /// Withholds `permit`, because the database rejected its connection while other connections are
    /// open.
    pub(super) fn shrink(&self, permit: DatabasePermit) {
        let mut withheld = self.0.withheld.lock();
        *withheld = WithheldPermits { count: withheld.count + 1, since: Some(Instant::now()) };
        permit.forget();
    }

    /// Makes the withheld permits available again after a pause, because the database may accept
    /// more connections by then.
    fn refill(&self) {
        let mut withheld = self.0.withheld.lock();
        if withheld.since.is_some_and(|since| {
            since.elapsed() > Duration::from_millis(DATABASE_CONNECTION_LIMIT_PAUSE_MS)
        }) {
            self.0.permits.add_permits(std::mem::take(&mut *withheld).count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn rejected_connection_is_not_retried_immediately() {
        let limiter = ConnectionLimiter::new(2);
        let soon = || tokio::time::Instant::now() + Duration::from_millis(10);
        let (open, rejected) =
            (limiter.acquire(soon()).await.unwrap(), limiter.acquire(soon()).await.unwrap());
        limiter.shrink(rejected);
        assert!(limiter.acquire(soon()).await.is_none(), "the only open connection is in use");
        drop(open);
        let _open = limiter.acquire(soon()).await.unwrap();
        assert!(limiter.acquire(soon()).await.is_none());
        limiter.0.withheld.lock().since = Instant::now()
            .checked_sub(Duration::from_millis(DATABASE_CONNECTION_LIMIT_PAUSE_MS + 1));
        assert!(
            limiter.acquire(soon()).await.is_some(),
            "the withheld permit should be available again"
        );
    }
}
