//! Lets clients that write to a busy key in a loop share one commit. Producers that share one
//! queue on a slow disk need this.
//!
//! Such a client sends its next command as soon as it has a reply. That is just too late for the
//! next group, so the clients fall into two halves, and each command waits for two commits. After
//! a slow commit, a group therefore replies first, and keeps its locks until about three quarters
//! of its clients have returned. Any new transaction in the lock queue counts as a returning client.
//!
//! Waiting is useless if the clients do other work between their commands. A wait therefore lasts
//! at most as long as the commit did. If a wait reaches this limit, waiting is paused, so
//! all groups skip the wait for a while.
//!
//! The number of expected transactions is kept in quarters of a transaction, so that it stays an
//! integer. For example, a group of 8 transactions adds 24 quarters in `expect`. Each
//! `record_arrival` subtracts 4, so the sixth arrival ends the wait.

use std::{
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use kvstore_storage::hold_time;
use tokio::{sync::Notify, time::timeout};

use crate::limits::{RETURN_PAUSE_COMMITS, SLOW_COMMIT_MS_MIN};

/// An arrival counts as one whole transaction.
const QUARTERS_PER_ARRIVAL: usize = 4;
/// Three quarters of the transactions that get a reply are expected to return.
const QUARTERS_PER_REPLY: usize = 3;

/// All groups share the count, because a client's next command may be for another key.
#[derive(Default)]
pub(super) struct ReturningClients {
    /// The number of transactions that are still expected, in quarters.
    expected: AtomicUsize,
    all_returned: Notify,
    paused_until: Mutex<Option<Instant>>,
}

impl ReturningClients {
    /// Call this after a new transaction has joined the lock queue.
    pub(super) fn record_arrival(&self) {
        let before = self.expected.try_update(Relaxed, Relaxed, |expected| {
            (expected > 0).then(|| expected.saturating_sub(QUARTERS_PER_ARRIVAL))
        });

        let was_last = before.is_ok_and(|expected| expected <= QUARTERS_PER_ARRIVAL);
        if was_last {
            self.all_returned.notify_waiters();
        }
    }

    /// Call this before replying to the transactions of a commit. Returns the wait, if it is worth
    /// trying.
    pub(super) fn expect(
        &self,
        transactions: usize,
        commit_time: Duration,
    ) -> Option<impl Future<Output = ()>> {
        let is_slow = commit_time >= Duration::from_millis(SLOW_COMMIT_MS_MIN);
        if transactions < 2 || !is_slow || self.is_paused() {
            return None;
        }

        // Register for the signal first, so that an arrival right after the count is not missed.
        let all_returned = self.all_returned.notified();
        self.expected.fetch_add(transactions * QUARTERS_PER_REPLY, Relaxed);

        // The store postpones its next commit for `hold_time`, which is at most twice the commit
        // time. Half of that time must remain for running the next groups. The limit is therefore
        // about one commit, and the pause below lasts about `RETURN_PAUSE_COMMITS` commits.
        let limit = hold_time(commit_time) / 2;
        Some(async move {
            let result = timeout(limit, all_returned).await;
            if result.is_err() {
                // The clients have not returned, so end the waits of all groups and pause waiting.
                *self.paused_until() = Some(Instant::now() + limit * RETURN_PAUSE_COMMITS);
                self.expected.store(0, Relaxed);
                self.all_returned.notify_waiters();
            }
        })
    }

    fn is_paused(&self) -> bool {
        self.paused_until().is_some_and(|until| Instant::now() < until)
    }

    fn paused_until(&self) -> MutexGuard<'_, Option<Instant>> {
        self.paused_until.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const SLOW: Duration = Duration::from_millis(SLOW_COMMIT_MS_MIN);

    #[tokio::test]
    async fn groups_wait_until_three_quarters_of_their_clients_have_returned() {
        for (groups, arrivals) in [(&[2][..], 2), (&[4], 3), (&[40], 30), (&[3, 3, 2], 6)] {
            let clients = ReturningClients::default();
            // An arrival before the replies does not count.
            clients.record_arrival();
            let wait =
                |transactions: &usize| Box::pin(clients.expect(*transactions, SLOW).unwrap());
            let mut waits = Vec::from_iter(groups.iter().map(wait));
            for _ in 0..arrivals {
                assert!(waits.iter_mut().all(|wait| wait.now_or_never().is_none()), "{groups:?}");
                clients.record_arrival();
            }
            assert!(waits.iter_mut().all(|wait| wait.now_or_never().is_some()), "{groups:?}");
            assert_eq!(*clients.paused_until(), None);
        }
    }

    #[tokio::test]
    async fn single_client_and_fast_commit_never_wait() {
        let clients = ReturningClients::default();
        assert!(clients.expect(1, Duration::from_secs(1)).is_none());
        assert!(clients.expect(50, SLOW / 2).is_none());
        assert_eq!(clients.expected.load(Relaxed), 0);
    }

    #[tokio::test]
    async fn useless_wait_ends_and_is_not_repeated() {
        let clients = ReturningClients::default();
        clients.expect(2, Duration::MAX).unwrap().await;
        assert_eq!(clients.expected.load(Relaxed), 0);
        *clients.paused_until().as_mut().unwrap() += Duration::from_secs(3_600);
        assert!(clients.expect(2, SLOW).is_none());
        *clients.paused_until() = Some(Instant::now());
        assert!(clients.expect(2, SLOW).is_some());
    }
}
