//! Lets nodes take turns on a busy key. With optimistic writes alone, the node that is closest to the
//! database would win every conflict.
//!
//! A *key lock* is a set of advisory locks, one for the hash of each key. A transaction that has
//! conflicted acquires it in the order of those hashes, and holds it in a database transaction of its
//! own while it reads and writes through other connections.
//!
//! A write acquires no such lock. It checks for those of other nodes when it reads its snapshot, and
//! then waits for their release before it has locked any row. It therefore cannot deadlock with the
//! holder's commit, as it would if the holder had locked its rows in advance.
//!
//! Every holder also shares the lock with the number 0. A snapshot tests that one lock, and only
//! lists the others in `pg_locks` if it is taken.
//!
//! No write depends on these locks for its correctness. A lock can therefore simply time out.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use kvstore_storage::{KeyTurn, limits::TURN_KEYS_MAX};
use kvstore_types::{Key, WriteBatch};
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, oneshot},
    time::{Instant, sleep, timeout, timeout_at},
};
use tokio_postgres::Error;

use crate::database::{
    errors::query::QueryError,
    limits::{KEY_LOCK_MARGIN_MS, KEY_LOCK_MS_MAX, KEY_LOCK_POLL_MS},
    pool::{
        ConnectionPool,
        connection::{DatabaseConnection, with_response_timeout},
        pooled_connection::{PooledConnection, roll_back},
    },
};

const LOCK_TIME: Duration = Duration::from_millis(KEY_LOCK_MS_MAX);
const POLL_INTERVAL: Duration = Duration::from_millis(KEY_LOCK_POLL_MS);
/// The lock that all holders share.
const ANY_KEY: LockId = 0;

/// The number of a key's advisory lock, which is the same on all nodes.
type LockId = i32;

/// Advisory locks, each with the ID of the database transaction that holds it.
#[derive(Default)]
pub(super) struct HeldLocks(HashMap<LockId, String>);

pub(crate) struct KeyLocks {
    pool: Arc<ConnectionPool>,
    /// The locks that this node holds.
    own: Mutex<HashSet<LockId>>,
    /// The latest list of all locks and the start of its query, which the waiting writes share.
    latest: tokio::sync::Mutex<(Instant, HeldLocks)>,
}

impl KeyLocks {
    pub(crate) fn new(pool: &Arc<ConnectionPool>) -> Self {
        Self {
            pool: Arc::clone(pool),
            own: Mutex::default(),
            latest: tokio::sync::Mutex::new((Instant::now(), HeldLocks::default())),
        }
    }

    /// Waits for a lock on the first keys. Returns `None` if no connection can be spared or the wait
    /// fails, because the caller can write without the lock.
    pub(crate) async fn acquire(self: &Arc<Self>, keys: &[Key]) -> Option<Box<dyn KeyTurn>> {
        let mut ids: Vec<_> = keys.iter().take(TURN_KEYS_MAX).map(lock_id).collect();
        ids.push(ANY_KEY);
        ids.sort_unstable();
        ids.dedup();

        let permit = self.pool.try_reserve_for_key_lock()?;
        let mut pooled = self.pool.get().await.ok()?;
        pooled.mark_in_transaction();
        let result = with_response_timeout(begin_and_lock(&pooled, &ids)).await;
        if let Err(error) = pooled.check_result(result) {
            if error.is_statement_error() {
                roll_back(pooled).await;
            }
            return None;
        }

        self.own.lock().extend(&ids);
        let (release, released) = oneshot::channel();
        tokio::spawn(Arc::clone(self).hold(ids.clone(), pooled, permit, released));
        Some(Box::new(KeyLock { ids, release }))
    }

    /// Keeps the locks' transaction open until their owner releases them or their time is over.
    async fn hold(
        self: Arc<Self>,
        ids: Vec<LockId>,
        pooled: PooledConnection,
        _permit: OwnedSemaphorePermit,
        released: oneshot::Receiver<()>,
    ) {
        let _ = timeout(LOCK_TIME - Duration::from_millis(KEY_LOCK_MARGIN_MS), released).await;

        // This comes first, because the rollback may grant the locks to this node again.
        self.own.lock().retain(|id| !ids.contains(id));
        roll_back(pooled).await;
    }

    /// Returns whether this node has locked a key of the batch. Such a batch never waits for another
    /// lock, because the holder of that lock could be waiting for this one.
    pub(super) fn is_holder(&self, batch: &WriteBatch) -> bool {
        let own = self.own.lock();
        !own.is_empty() && batch.items().iter().any(|item| own.contains(&lock_id(&item.key)))
    }

    /// Waits until each of these locks has been released at least once, or has had its time.
    pub(super) async fn wait_for_release(&self, locks: &HeldLocks) {
        let _ = timeout_at(Instant::now() + LOCK_TIME, async {
            loop {
                let since = Instant::now();
                sleep(POLL_INTERVAL).await;
                if !self.is_any_held(locks, since).await {
                    return;
                }
            }
        })
        .await;
    }

    /// Checks the locks against a list that is newer than `since`. After an error, it lets the write
    /// continue, which then reports the error itself.
    async fn is_any_held(&self, locks: &HeldLocks, since: Instant) -> bool {
        let mut latest = self.latest.lock().await;
        if latest.0 <= since {
            let started = Instant::now();
            let Ok(mut pooled) = self.pool.get().await else { return false };
            let Ok(held) = HeldLocks::query(&mut pooled).await else { return false };
            *latest = (started, held);
        }

        let (_, HeldLocks(held)) = &*latest;
        locks.0.iter().any(|(id, holder)| held.get(id) == Some(holder))
    }
}

impl HeldLocks {
    /// Lists the key locks of all nodes.
    pub(super) async fn query(pooled: &mut PooledConnection) -> Result<Self, QueryError> {
        let result = with_response_timeout(async {
            let rows = pooled.query(&pooled.statements.held_key_locks, &[]).await?;
            rows.iter().map(|row| Ok((row.try_get(0)?, row.try_get(1)?))).collect()
        })
        .await;
        pooled.check_result(result).map(Self)
    }

    /// Returns the locks on the keys of a batch, if there are any.
    pub(super) fn on_keys_of(&self, batch: &WriteBatch) -> Option<Self> {
        if self.0.is_empty() {
            return None;
        }

        let ids = batch.items().iter().map(|item| lock_id(&item.key));
        let locks: HashMap<_, _> =
            ids.filter_map(|id| Some((id, self.0.get(&id)?.clone()))).collect();
        (!locks.is_empty()).then_some(Self(locks))
    }
}

struct KeyLock {
    ids: Vec<LockId>,
    /// Dropping this releases the lock. It is closed once the lock has timed out.
    release: oneshot::Sender<()>,
}

impl KeyTurn for KeyLock {
    fn covers(&self, key: &Key) -> bool {
        !self.release.is_closed() && self.ids.contains(&lock_id(key))
    }
}

/// Begins a transaction that the database ends if this node hangs, and waits for the locks.
async fn begin_and_lock(connection: &DatabaseConnection, ids: &[LockId]) -> Result<(), Error> {
    let begin = format!(
        "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = 0; \
         SET LOCAL statement_timeout = {KEY_LOCK_MS_MAX}; \
         SET LOCAL idle_in_transaction_session_timeout = {KEY_LOCK_MS_MAX}"
    );

    let (begun, locked) = tokio::join!(
        biased;
        connection.client.batch_execute(&begin),
        async { connection.execute(&connection.statements.lock_keys, &[&ids]).await }
    );
    begun.and(locked).map(drop)
}

/// Returns a positive number. Keys that share it only wait for each other more often.
fn lock_id(key: &Key) -> LockId {
    (crc32c::crc32c(key.as_bytes()) >> 1).cast_signed().max(1)
}
