//! Defines `FenceLease`, this node's latest reading of the fence, which is valid for a limited time
//! (see [the protocol](super)).
//!
//! Besides the epoch and the instance, three fields of a `Fence` matter here. `server` is the
//! incarnation of the database server, `store` identifies the data during that incarnation, and
//! `now` is the store clock at the reading.

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwapOption;
use kvstore_storage::Fence;
use kvstore_types::{Entry, Timestamp};

use super::{config::CacheTimes, connection::CacheConnection, payload::CachePayload};
use crate::{boot_instant::BootInstant, redis_cache::limits::CACHE_ENTRY_SECONDS};

/// A reading of the fence and the time at which it was requested. The reading reflects the fence at
/// that time or later.
#[derive(Debug)]
pub(super) struct FenceLease {
    pub(super) fence: Fence,
    pub(super) requested_at: BootInstant,
    /// Whether this node had joined the fence on the server that the reading came from. Until then,
    /// the other nodes can reopen the fence with another instance without waiting for this lease.
    pub(super) has_joined: bool,
}

impl FenceLease {
    /// Returns whether cached entries from the lease's epoch may be served from `connection` at
    /// `now`.
    pub(super) fn is_valid(
        &self,
        connection: &CacheConnection,
        times: &CacheTimes,
        now: BootInstant,
    ) -> bool {
        self.fence.open
            && self.has_joined
            && self.requested_at.until(now) <= times.lease
            && *self.fence.instance == *connection.instance
    }

    /// Returns whether `payload` is guaranteed to be up to date at `now`.
    pub(super) fn is_current(
        &self,
        payload: &CachePayload,
        connection: &CacheConnection,
        times: &CacheTimes,
        now: BootInstant,
    ) -> bool {
        let is_same_epoch = payload.store == self.fence.store && payload.epoch == self.fence.epoch;
        is_same_epoch
            && self.is_valid(connection, times, now)
            && payload.entry.as_ref().is_none_or(|entry| self.is_alive(entry, times, now))
    }

    /// Returns the Redis TTL for an entry that expires at `expires_at`. Redis measures the TTL
    /// independently, so an expired entry does not come back if the backing store's clock is set
    /// back.
    pub(super) fn cache_ttl(&self, expires_at: Option<Timestamp>, now: BootInstant) -> Duration {
        let max_ttl = Duration::from_secs(CACHE_ENTRY_SECONDS);
        let Some(expires_at) = expires_at else { return max_ttl };

        // The TTL is the entry's remaining lifetime when the fence was read, less the time that has
        // passed since the request. The difference is negative if the entry had already expired.
        let micros = expires_at.as_micros().saturating_sub(self.fence.now.as_micros());
        let remaining = Duration::from_micros(u64::try_from(micros).unwrap_or(0));
        remaining.saturating_sub(self.requested_at.until(now)).min(max_ttl)
    }

    /// Returns whether an entry has certainly not expired. It compares the expiry with an estimate
    /// of the backing store's current time. That estimate is an upper bound, because the backing
    /// store's clock was read after the request was sent.
    fn is_alive(&self, entry: &Entry, times: &CacheTimes, now: BootInstant) -> bool {
        let passed = (self.requested_at.until(now) + times.clock_margin).as_micros();
        let latest =
            self.fence.now.as_micros().saturating_add(i64::try_from(passed).unwrap_or(i64::MAX));
        entry.header.is_live(Timestamp::from_micros(latest))
    }

    /// Returns whether this lease is more recent than a reading requested at `requested_at`.
    fn is_newer_than(&self, fence: &Fence, requested_at: BootInstant) -> bool {
        if self.fence.server == fence.server {
            (self.fence.epoch, self.requested_at) > (fence.epoch, requested_at)
        } else {
            // Epochs of different server incarnations are not comparable, so compare the request
            // times instead.
            self.requested_at > requested_at
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct LastLease(ArcSwapOption<FenceLease>);

impl LastLease {
    pub(super) fn get(&self) -> Option<Arc<FenceLease>> {
        self.0.load_full()
    }

    /// Records a reading of the fence, unless a more recent one has been recorded concurrently.
    /// `joins` is true if the operation that returned the reading registered this node.
    pub(super) fn update(&self, fence: &Fence, requested_at: BootInstant, joins: bool) {
        self.0.rcu(|last| {
            if let Some(last) = last
                && last.is_newer_than(fence, requested_at)
            {
                return Some(Arc::clone(last));
            }

            // An earlier join counts only if it was on the same server.
            let had_joined = last
                .as_ref()
                .is_some_and(|last| last.has_joined && last.fence.server == fence.server);
            let has_joined = joins || had_joined;
            Some(Arc::new(FenceLease { fence: fence.clone(), requested_at, has_joined }))
        });
    }
}
