//! Periodically reloads this node's cached copy of the
//! [access document](crate::tokens::access_document).
//!
//! The copy is *current* for `CACHE_TTL` after a linearizable read. If the copy is not current, the
//! node falls back to a stale read of its local data, which may lack revocations. The cache is
//! *unconfirmed* while only stale reads have succeeded since startup.

use std::time::Duration;

use kvstore_types::Consistency;
use tokio_util::sync::CancellationToken;

use crate::{Service, tokens::CACHE_TTL};

/// The interval between reloads of the access document.
const RELOAD_INTERVAL: Duration = Duration::from_millis(1_500);
/// The reload interval while the node is not ready because no reload has succeeded yet.
const STARTUP_RELOAD_INTERVAL: Duration = Duration::from_millis(200);
/// How long the cache stays valid after a reload has stopped waiting for an election.
const ELECTION_GRACE: Duration = Duration::from_millis(750);
/// How often a pending reload extends the cache's validity, which must not run out in between.
const ELECTION_POLL_INTERVAL: Duration = Duration::from_millis(150);
/// The longest time for which a reload waits for an election.
const ELECTION_WAIT_MAX: Duration = Duration::from_secs(20);

impl Service {
    /// Reloads the tokens periodically until `stop` is canceled.
    pub async fn run_token_reloader(self, stop: CancellationToken) {
        loop {
            self.reload_tokens(Consistency::Linearizable).await;

            // If the linearizable read has failed, fall back to this node's local data. It may be
            // newer than the cached tokens, because a cluster node may have applied more of its log
            // since it started or was partitioned.
            let has_local_data = self.store.capabilities().local_data;
            if has_local_data && !self.token_cache().is_current() {
                self.reload_tokens(Consistency::Stale).await;
            }

            let interval = if self.token_cache().is_unconfirmed() {
                STARTUP_RELOAD_INTERVAL
            } else {
                RELOAD_INTERVAL
            };
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(interval) => {}
            }
        }
    }

    /// Reloads the tokens, or records that they cannot be read. Tokens from a stale read grant
    /// access only to the metrics.
    pub async fn reload_tokens(&self, consistency: Consistency) {
        let _guard = self.token_cache().update_lock.lock().await;
        let result = tokio::select! {
            result = self.read_document(consistency) => result.ok(),
            () = self.reload_timeout() => None,
        };

        let Some((document, _)) = result else {
            self.token_cache().record_read_failure();
            return;
        };
        if consistency == Consistency::Stale {
            self.token_cache().update_from_stale(&document, self.now());
        } else {
            self.token_cache().update(&document, self.now());
        }
    }

    /// Completes when a reload must give up. An election extends that time and the validity of the
    /// cache. A node that is cut off gets no extension, because it goes out of service.
    async fn reload_timeout(&self) {
        // The previous reload ended one interval ago, so its result expires after this time.
        let ordinary_timeout = CACHE_TTL - RELOAD_INTERVAL;
        let start = tokio::time::Instant::now();

        loop {
            tokio::time::sleep(ELECTION_POLL_INTERVAL).await;

            let may_wait_for_election = self.is_replicated()
                && !self.is_out_of_service()
                && self.token_cache().is_current()
                && start.elapsed() < ELECTION_WAIT_MAX;
            if may_wait_for_election {
                self.token_cache().keep_for(ELECTION_GRACE);
            } else if start.elapsed() >= ordinary_timeout {
                return;
            }
        }
    }
}
