//! Limits the number of database connections. If no further connection can be opened, for example
//! because of `max_connections` or a full pooler, the limit is lowered temporarily, and requests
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

use crate::database::limits::DATABASE_CONNECTION_LIMIT_PAUSE_MS;

/// A permit to use one connection.
pub(super) type DatabasePermit = OwnedSemaphorePermit;

#[derive(Clone)]
pub(super) struct ConnectionLimiter(Arc<LimiterState>);

struct LimiterState {
    capacity: usize,
    permits: Arc<Semaphore>,
    withheld: Mutex<WithheldPermits>,
}

/// Permits that are withheld because the database rejected their connections.
#[derive(Default)]
struct WithheldPermits {
    count: usize,
    until: Option<Instant>,
}

impl ConnectionLimiter {
    pub(super) fn new(connections: usize) -> Self {
        Self(Arc::new(LimiterState {
            capacity: connections,
            permits: Arc::new(Semaphore::new(connections)),
            withheld: Mutex::default(),
        }))
    }

    /// Waits for a permit. Returns `None` if none becomes available before `until`.
    pub(super) async fn acquire(&self, until: tokio::time::Instant) -> Option<DatabasePermit> {
        self.refill();
        timeout_at(until, Arc::clone(&self.0.permits).acquire_owned()).await.ok()?.ok()
    }

    /// Lowers the limit toward the number of `open` connections, because the holder of `permit`
    /// could not open another one. The longer that attempt took, the later the next one is made.
    pub(super) fn shrink(&self, permit: DatabasePermit, open: usize, attempt_time: Duration) {
        let mut withheld = self.0.withheld.lock();
        let current_limit = self.0.capacity.saturating_sub(withheld.count);
        let excess = current_limit.saturating_sub(open);
        if excess == 0 {
            return;
        }

        // The caller's permit is the first one to be withheld.
        permit.forget();
        withheld.count += 1;

        // The others come from the semaphore, which can only give up unused permits.
        let remaining_excess = excess - 1;
        withheld.count += self.0.permits.forget_permits(remaining_excess);

        let pause = Duration::from_millis(DATABASE_CONNECTION_LIMIT_PAUSE_MS) + attempt_time * 2;
        withheld.until = Some(Instant::now() + pause);
    }

    /// Makes the withheld permits available again after a pause, because the database may accept
    /// more connections by then.
    fn refill(&self) {
        let mut withheld = self.0.withheld.lock();
        if withheld.until.is_some_and(|until| until <= Instant::now()) {
            let released = std::mem::take(&mut *withheld);
            self.0.permits.add_permits(released.count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn rejected_connection_is_not_retried_immediately() {
        let limiter = ConnectionLimiter::new(4);
        let soon = || tokio::time::Instant::now() + Duration::from_millis(10);
        let (open, rejected) =
            (limiter.acquire(soon()).await.unwrap(), limiter.acquire(soon()).await.unwrap());
        limiter.shrink(rejected, 1, Duration::from_secs(60));
        assert!(limiter.acquire(soon()).await.is_none(), "the only open connection is in use");
        drop(open);
        let _open = limiter.acquire(soon()).await.unwrap();
        assert!(limiter.acquire(soon()).await.is_none());
        limiter.0.withheld.lock().until = Some(Instant::now());
        assert!(
            limiter.acquire(soon()).await.is_some(),
            "the withheld permit should be available again"
        );
    }
}
