//! `Capacity`: how many connections may be open or be made. As many as are set, and fewer for a while where the database refused one more
//! (`max_connections`, or the limit of a role or a database): then requests wait for one of those that are open.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout_at,
};

use super::limits::DATABASE_FULL_PAUSE_MS;

/// The right to a connection, for as long as it is used.
pub(super) type Turn = OwnedSemaphorePermit;

#[derive(Clone)]
pub(super) struct Capacity(Arc<Inner>);

struct Inner {
    turns: Arc<Semaphore>,
    missing: Mutex<Missing>,
}

/// Connections that the database refused.
#[derive(Default)]
struct Missing {
    count: usize,
    since: Option<Instant>,
}

impl Capacity {
    pub(super) fn new(connections: usize) -> Self {
        Self(Arc::new(Inner {
            turns: Arc::new(Semaphore::new(connections)),
            missing: Mutex::default(),
        }))
    }

    /// Waits for a turn; `None` where none came in time.
    pub(super) async fn turn(&self, until: tokio::time::Instant) -> Option<Turn> {
        self.refill();
        timeout_at(until, Arc::clone(&self.0.turns).acquire_owned()).await.ok()?.ok()
    }

    /// The database refused the connection that this turn was for, and others are open.
    pub(super) fn shrink(&self, turn: Turn) {
        let mut missing = self.0.missing.lock();
        *missing = Missing { count: missing.count + 1, since: Some(Instant::now()) };
        turn.forget();
    }

    /// After a while it may take more.
    fn refill(&self) {
        let mut missing = self.0.missing.lock();
        if missing
            .since
            .is_some_and(|since| since.elapsed() > Duration::from_millis(DATABASE_FULL_PAUSE_MS))
        {
            self.0.turns.add_permits(std::mem::take(&mut *missing).count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_refused_connection_is_not_asked_for_again_at_once() {
        let capacity = Capacity::new(2);
        let soon = || tokio::time::Instant::now() + Duration::from_millis(10);
        let (open, refused) =
            (capacity.turn(soon()).await.unwrap(), capacity.turn(soon()).await.unwrap());
        capacity.shrink(refused);
        assert!(capacity.turn(soon()).await.is_none(), "one is open, and in use");
        drop(open);
        let _open = capacity.turn(soon()).await.unwrap();
        assert!(capacity.turn(soon()).await.is_none());
        capacity.0.missing.lock().since =
            Instant::now().checked_sub(Duration::from_millis(DATABASE_FULL_PAUSE_MS + 1));
        assert!(capacity.turn(soon()).await.is_some(), "the database may take it now");
    }
}
