//! Tracks a node's own writes, so that it never agrees to open the fence too early and never writes
//! while the cache could serve stale data. The state is behind one lock, and this module performs
//! no I/O and reads no clock.
//!
//! The *fence* is a record in the backing store, and nodes may use the cache only while it is open.
//! Its *epoch* increases whenever it opens or closes. A *marker* keeps a key out of one Redis
//! *instance*, which is one Redis process with its data.
//!
//! An in-flight write either has a marker in a Redis instance or is *unprotected*. An unprotected
//! write is safe only because the fence is closed, and the fence stays closed until this node
//! agrees to open it. The node therefore agrees only when none of its writes is unprotected and all
//! of its markers are in the instance with which the fence will open. After it has agreed, the
//! fence can open at any time, so the next unprotected write must close it again.
//!
//! Other nodes may keep serving hits for a short time after the fence has closed, because each
//! trusts its last reading of the fence, which is called a *lease*. The methods that register an
//! unprotected write therefore return the time from which the caller must wait for leases to end.
//!
//! A write passes through these states:
//!
//! 1. `register_marked` registers it as in flight. If that fails or its markers cannot be set, the
//!    caller tries `register_unprotected` and then `register_if_closed`. As a last resort, the
//!    caller closes the fence and calls `record_closed`.
//! 2. `record_finished` forgets the write once its outcome is known. Otherwise `record_unknown`
//!    keeps it as *unresolved* until it can no longer take effect.
//! 3. If too many writes are unresolved, the write is *untracked* instead. Its keys are then
//!    forgotten and cannot be marked again, so the node does not agree until the write has expired.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use kvstore_storage::{FIRST_EPOCH, Fence, FenceAgreement};
use kvstore_types::Key;
use parking_lot::Mutex;

use crate::{
    boot_instant::BootInstant,
    redis_cache::limits::{CACHE_UNRESOLVED_KEYS_MAX, CACHE_UNRESOLVED_WRITES_MAX},
};

/// The mechanism that prevents other nodes from serving the data that a write replaces. A write
/// with `FenceClosed` is called unprotected, because no marker is known to protect its keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ProtectionKind {
    /// Invalidation markers in this instance.
    Marked(Arc<str>),
    FenceClosed,
}

impl ProtectionKind {
    fn is_marked_in(&self, instance: &str) -> bool {
        matches!(self, Self::Marked(marked) if **marked == *instance)
    }
}

/// A write with an unknown outcome, which may take effect until `until`.
#[derive(Debug, Clone)]
pub(super) struct UnresolvedWrite {
    pub(super) keys: Arc<[Key]>,
    pub(super) protection: ProtectionKind,
    pub(super) until: BootInstant,
}

/// Identifies an in-flight write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct WriteId {
    number: u64,
    /// The incarnation of the database server whose fence the write relies on.
    pub(super) server: u64,
}

/// The state of this node's writes and of its agreement to reopen the fence.
#[derive(Debug, Default)]
pub(super) struct FenceTracker {
    state: Mutex<FencingState>,
}

#[derive(Debug, Default)]
struct FencingState {
    last_write_number: u64,
    /// The most recently seen incarnation of the database server.
    server: Option<u64>,
    in_flight: HashMap<u64, ProtectionKind>,
    unresolved: Vec<UnresolvedWrite>,
    /// The total number of keys in `unresolved`.
    unresolved_keys: usize,
    /// Writes that did not fit into `unresolved` may take effect until this time.
    untracked_until: Option<BootInstant>,
    /// Set while this node keeps the fence closed by withholding its agreement.
    closed: Option<ClosedFence>,
    /// This node's latest agreement to open the fence. `record_closed` withdraws it.
    agreed: Option<FenceAgreement>,
    /// The most recent epoch in which the fence was seen closed, and when that was first seen.
    /// Unlike `closed`, this is only an observation, so the fence may have reopened since.
    seen_closed: Option<ClosedFence>,
}

/// An epoch in which the fence is closed.
#[derive(Debug, Clone, Copy)]
struct ClosedFence {
    epoch: u64,
    /// The time since which the fence is known to be closed.
    since: BootInstant,
}

/// The result of trying to agree to open the fence.
#[derive(Debug)]
pub(super) enum AgreementResult {
    Yes,
    /// In-flight or untracked writes prevent an agreement.
    NotYet,
    /// The node has already agreed to a different instance, so the fence must be closed again
    /// first.
    AgreedToOtherInstance,
    /// The markers of these writes must first be set in the new instance.
    MarkFirst(Vec<UnresolvedWrite>),
}

impl FenceTracker {
    /// Registers a write that will set its markers in `instance`. Returns `None` if markers there
    /// would have no effect, because the fence is open with another instance or this node has
    /// agreed to open it with another instance.
    ///
    /// If the fence is closed and was last open with a different instance, the result also includes
    /// the time at which this node first saw the fence closed. The write must then wait until all
    /// leases that were granted before that time have expired, because other nodes may still be
    /// reading the previous instance, where the marker invalidates nothing.
    pub(super) fn register_marked(
        &self,
        instance: &Arc<str>,
        fence: &Fence,
    ) -> Option<(WriteId, Option<BootInstant>)> {
        let mut state = self.state.lock();
        if state.server != Some(fence.server) {
            return None;
        }

        let are_markers_effective = if fence.open {
            *fence.instance == **instance
        } else {
            !state.has_agreed_to_other_instance(fence.epoch, instance)
        };
        if !are_markers_effective {
            return None;
        }

        let has_instance_changed = !fence.open && *fence.instance != **instance;
        let closed_since =
            if has_instance_changed { state.seen_closed.map(|seen| seen.since) } else { None };
        let write = state.register(ProtectionKind::Marked(Arc::clone(instance)));
        Some((write, closed_since))
    }

    /// Registers a write as unprotected, and returns the time since which the fence has been
    /// closed. If `write` is `None`, the write gets a new ID. Returns `None` if the fence must be
    /// closed first.
    pub(super) fn register_unprotected(
        &self,
        write: Option<WriteId>,
    ) -> Option<(WriteId, BootInstant)> {
        let mut state = self.state.lock();
        let since = state.closed?.since;
        Some((state.set_unprotected(write), since))
    }

    /// Registers a write as unprotected if `fence` is already closed, possibly by another node, and
    /// this node has not agreed to open it.
    pub(super) fn register_if_closed(
        &self,
        write: Option<WriteId>,
        fence: &Fence,
        now: BootInstant,
    ) -> Option<(WriteId, BootInstant)> {
        let mut state = self.state.lock();
        let has_agreed = state.agreed.as_ref().is_some_and(|agreed| agreed.epoch >= fence.epoch);
        if fence.open || state.server != Some(fence.server) || has_agreed {
            return None;
        }

        let since = if fence.epoch == FIRST_EPOCH {
            // A fence that is still in its first epoch has never been open, so there are no leases
            // to wait for. The default instant is the earliest possible one.
            BootInstant::default()
        } else {
            let seen_in_epoch = state.seen_closed.filter(|seen| seen.epoch == fence.epoch);
            seen_in_epoch.map_or(now, |seen| seen.since)
        };

        let closed = *state.closed.get_or_insert(ClosedFence { epoch: fence.epoch, since });
        Some((state.set_unprotected(write), closed.since))
    }

    /// Records that this node has closed the fence, and registers the write as unprotected.
    pub(super) fn record_closed(
        &self,
        write: Option<WriteId>,
        epoch: u64,
        at: BootInstant,
    ) -> (WriteId, BootInstant) {
        let mut state = self.state.lock();
        state.agreed = None;

        // If the fence was closed earlier and this node has not agreed since, it has been closed
        // the whole time.
        let closed = *state.closed.get_or_insert(ClosedFence { epoch, since: at });
        (state.set_unprotected(write), closed.since)
    }

    /// Records the incarnation of the database server and returns whether it has changed. If so,
    /// the node's fence state is reset, because the new server's fence may not reflect this node's
    /// latest operations.
    pub(super) fn observe_server(&self, server: u64) -> bool {
        let mut state = self.state.lock();
        let previous = state.server.replace(server);

        let has_changed = previous.is_some_and(|previous| previous != server);
        if has_changed {
            state.closed = None;
            state.agreed = None;
            state.seen_closed = None;
        }
        has_changed
    }

    /// Records that the node's heartbeats have lapsed, so that other nodes may have opened the
    /// fence without it.
    pub(super) fn record_lapse(&self) {
        self.state.lock().closed = None;
    }

    /// Records a reading of the fence. If the fence is open in a later epoch than the one in
    /// `closed`, other nodes have opened it without this node's agreement, so `closed` is cleared.
    pub(super) fn observe_fence(&self, fence: &Fence, now: BootInstant) {
        let mut state = self.state.lock();

        let is_new_epoch = state.seen_closed.is_none_or(|seen| seen.epoch < fence.epoch);
        let has_been_open = fence.epoch > FIRST_EPOCH;
        if !fence.open && has_been_open && is_new_epoch {
            state.seen_closed = Some(ClosedFence { epoch: fence.epoch, since: now });
        }

        if fence.open && state.closed.is_some_and(|closed| closed.epoch < fence.epoch) {
            state.closed = None;
        }
    }

    /// Records that a write either had no effect or is visible to all nodes.
    pub(super) fn record_finished(&self, write: WriteId) {
        self.state.lock().in_flight.remove(&write.number);
    }

    /// Records that a write may still take effect. Its keys are remembered, up to a limit.
    pub(super) fn record_unknown(
        &self,
        write: WriteId,
        keys: Arc<[Key]>,
        until: BootInstant,
        now: BootInstant,
    ) {
        let mut state = self.state.lock();
        state.prune_expired(now);
        let Some(protection) = state.in_flight.remove(&write.number) else { return };

        let fits_write_limit = state.unresolved.len() < CACHE_UNRESOLVED_WRITES_MAX;
        let fits_key_limit = state.unresolved_keys + keys.len() <= CACHE_UNRESOLVED_KEYS_MAX;
        if fits_write_limit && fits_key_limit {
            state.unresolved_keys += keys.len();
            state.unresolved.push(UnresolvedWrite { keys, protection, until });
        } else {
            let latest = state.untracked_until.map_or(until, |earlier| earlier.max(until));
            state.untracked_until = Some(latest);
        }
    }

    /// Records this node's agreement to open the fence, unless one of its writes prevents that.
    pub(super) fn agree(&self, agreement: &FenceAgreement, now: BootInstant) -> AgreementResult {
        let mut state = self.state.lock();

        // An agreement for an epoch must never change, because markers set since then are in the
        // agreed instance.
        if let Some(agreed) = &state.agreed
            && agreed.epoch >= agreement.epoch
            && agreed != agreement
        {
            return AgreementResult::AgreedToOtherInstance;
        }

        state.prune_expired(now);
        let instance = &*agreement.instance;
        let are_all_marked =
            state.in_flight.values().all(|protection| protection.is_marked_in(instance));
        if !are_all_marked || state.untracked_until.is_some() {
            return AgreementResult::NotYet;
        }

        let elsewhere: Vec<_> = state
            .unresolved
            .iter()
            .filter(|write| !write.protection.is_marked_in(instance))
            .cloned()
            .collect();
        if !elsewhere.is_empty() {
            return AgreementResult::MarkFirst(elsewhere);
        }

        state.closed = None;
        state.agreed = Some(agreement.clone());
        AgreementResult::Yes
    }

    /// Records that the markers of these unresolved writes are now in `instance`.
    pub(super) fn record_marked_again(&self, marked: &[UnresolvedWrite], instance: &Arc<str>) {
        let mut state = self.state.lock();

        // `marked` contains clones, which share their key lists with the originals. The address of
        // a key list therefore identifies a write.
        let marked_addresses: HashSet<*const Key> =
            marked.iter().map(|write| write.keys.as_ptr()).collect();
        for write in &mut state.unresolved {
            if marked_addresses.contains(&write.keys.as_ptr()) {
                write.protection = ProtectionKind::Marked(Arc::clone(instance));
            }
        }
    }

    pub(super) fn agreement(&self) -> Option<FenceAgreement> {
        self.state.lock().agreed.clone()
    }

    /// Returns whether there are no in-flight or unresolved writes.
    pub(super) fn is_idle(&self, now: BootInstant) -> bool {
        let mut state = self.state.lock();
        state.prune_expired(now);
        state.in_flight.is_empty() && state.unresolved.is_empty() && state.untracked_until.is_none()
    }
}

impl FencingState {
    /// Returns whether this node has agreed to open the fence with an instance other than
    /// `instance`, in `epoch` or later.
    fn has_agreed_to_other_instance(&self, epoch: u64, instance: &str) -> bool {
        let Some(agreed) = &self.agreed else { return false };
        agreed.epoch >= epoch && agreed.instance != instance
    }

    /// Removes the unresolved writes that can no longer take effect.
    fn prune_expired(&mut self, now: BootInstant) {
        let mut pruned_keys = 0;
        self.unresolved.retain(|write| {
            let may_take_effect = write.until > now;
            if !may_take_effect {
                pruned_keys += write.keys.len();
            }
            may_take_effect
        });

        self.unresolved_keys -= pruned_keys;
        self.untracked_until = self.untracked_until.filter(|until| *until > now);
    }

    fn register(&mut self, protection: ProtectionKind) -> WriteId {
        self.last_write_number += 1;
        self.in_flight.insert(self.last_write_number, protection);
        WriteId { number: self.last_write_number, server: self.server.unwrap_or_default() }
    }

    fn set_unprotected(&mut self, write: Option<WriteId>) -> WriteId {
        let Some(WriteId { number, .. }) = write else {
            return self.register(ProtectionKind::FenceClosed);
        };
        self.in_flight.insert(number, ProtectionKind::FenceClosed);
        WriteId { number, server: self.server.unwrap_or_default() }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn keys(count: usize) -> Arc<[Key]> {
        (0..count).filter_map(|number| Key::new(&format!("key-{number}")).ok()).collect()
    }

    /// Writes whose callers have stopped waiting must not accumulate in memory while the fence
    /// stays open.
    #[test]
    fn abandoned_writes_expire_and_track_a_bounded_number_of_keys() {
        let fencing = FenceTracker::default();
        let (instance, start) = (Arc::from("one"), BootInstant::default());
        let now = kvstore_types::Timestamp::default();
        let fence = Fence {
            store: 1,
            server: 1,
            epoch: 3,
            open: true,
            instance: "one".into(),
            now,
            nodes: Vec::new(),
        };
        assert!(!fencing.observe_server(fence.server));
        let (soon, late) =
            (start.after(Duration::from_secs(600)), start.after(Duration::from_secs(601)));
        let abandon = |keys: Arc<[Key]>| {
            let (write, _) = fencing.register_marked(&instance, &fence).unwrap();
            fencing.record_unknown(write, keys, soon, start);
        };
        for _ in 0..30 {
            abandon(keys(CACHE_UNRESOLVED_KEYS_MAX / 10));
        }
        let held: usize = fencing.state.lock().unresolved.iter().map(|one| one.keys.len()).sum();
        assert_eq!(held, CACHE_UNRESOLVED_KEYS_MAX);
        let agreement = FenceAgreement { epoch: 4, instance: "two".into() };
        assert!(
            matches!(fencing.agree(&agreement, start), AgreementResult::NotYet),
            "markers for untracked keys cannot be set in another instance"
        );
        assert!(!fencing.is_idle(start));
        assert!(
            matches!(fencing.agree(&agreement, late), AgreementResult::Yes),
            "none of the writes can still take effect"
        );
        assert!(fencing.is_idle(late) && fencing.state.lock().unresolved.is_empty());
    }
}
