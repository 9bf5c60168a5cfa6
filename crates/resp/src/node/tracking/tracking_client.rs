//! The table's state for one tracking connection, and the way from there to the connection that
//! sends its invalidations.
//!
//! While a connection executes commands, its invalidations are *held*. An invalidation must not
//! overtake the reply that it makes stale, and `NOLOOP` can recognize the connection's own writes
//! only after their commit.

use std::{sync::Arc, time::Duration};

use kvstore_net::DropReason;
use kvstore_service::{Budget, Caller};
use kvstore_types::Revision;

use super::{
    options::TrackingOptions,
    queue::{Invalidation, InvalidationQueue},
    recent_changes::ChangeCount,
};
use crate::node::client_activity::ClientActivity;

pub(super) struct TrackingClient {
    pub(super) options: Arc<TrackingOptions>,
    pub(super) caller: Arc<Caller>,
    activity: Arc<ClientActivity>,
    /// The number of keys that are tracked for this connection.
    pub(super) key_count: usize,
    /// The changes that the table had seen before the connection's current reads began.
    pub(super) changes_before_reads: ChangeCount,
    is_holding: bool,
    held: InvalidationQueue,
    budget: Budget,
}

impl TrackingClient {
    pub(super) fn new(
        options: Arc<TrackingOptions>,
        caller: Arc<Caller>,
        activity: Arc<ClientActivity>,
        budget: Budget,
    ) -> Self {
        Self {
            options,
            caller,
            activity,
            key_count: 0,
            changes_before_reads: ChangeCount::default(),
            is_holding: false,
            held: InvalidationQueue::default(),
            budget,
        }
    }

    pub(super) fn invalidate(&mut self, invalidation: Invalidation) {
        self.held.push(invalidation, &self.budget);
        self.deliver_unless_holding();
    }

    pub(super) fn invalidate_whole_cache(&mut self) {
        self.held.push_whole_cache();
        self.deliver_unless_holding();
    }

    pub(super) const fn hold(&mut self) {
        self.is_holding = true;
    }

    /// Delivers the held invalidations, except for those that `own_writes` have caused.
    pub(super) fn release(&mut self, own_writes: &[Revision]) {
        self.is_holding = false;
        self.held.remove_writes(own_writes);
        self.deliver_unless_holding();
    }

    pub(super) fn discard_held(&mut self) {
        self.held.take();
    }

    /// Returns whether a change may be the connection's own, and would then not be reported.
    pub(super) fn may_skip_change(&self) -> bool {
        self.is_holding && self.options.skips_own_writes
    }

    /// Closes the connections whose client could otherwise keep stale entries without a limit.
    pub(super) fn disconnect_if_unreachable(&self, wait_max: Duration) {
        let receiver = self.receiver();
        let waiting_since = [self.held.since, receiver.outbox.waiting_since()];
        let is_late = waiting_since.iter().flatten().any(|since| since.elapsed() > wait_max);

        let reason = if self.caller.revocation().is_cancelled() {
            DropReason::TokenRevoked
        } else if is_late {
            DropReason::LateInvalidation
        } else {
            return;
        };
        self.activity.disconnect(reason);
        receiver.disconnect(reason);
    }

    fn deliver_unless_holding(&mut self) {
        if self.is_holding || self.held.is_empty() {
            return;
        }

        let released = std::mem::take(&mut self.held);
        let receiver = self.receiver();
        if receiver.outbox.is_closed() {
            self.activity.outbox.add_broken_redirect();
            self.activity.wake();
        } else {
            receiver.outbox.add(released, &self.budget);
            receiver.wake();
        }
    }

    fn receiver(&self) -> &ClientActivity {
        match &self.options.redirect {
            Some(redirect) => &redirect.activity,
            None => &self.activity,
        }
    }
}
