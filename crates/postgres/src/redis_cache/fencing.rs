//! Tracks how each of this node's writes is protected from stale cache hits, and decides whether the
//! node may agree to reopen the fence. This module performs no I/O and reads no clock.
//!
//! In [the protocol](super), a write prevents stale hits in one of two ways:
//!
//! - It sets markers, which have an effect in only one Redis instance.
//! - It is unprotected by markers and relies on a closed fence. The node then does not agree to
//!   reopen the fence until the write has finished.

use std::{collections::HashMap, sync::Arc};

use kvstore_storage::{Fence, FenceAgreement};
use kvstore_types::Key;
use parking_lot::Mutex;

use super::{
    fence_view::FenceView,
    unresolved_writes::{ProtectionKind, UnresolvedWrite, UnresolvedWrites},
};
use crate::boot_instant::BootInstant;

/// Identifies an in-flight write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct WriteId {
    number: u64,
    /// The incarnation of the database server whose fence the write relies on.
    pub(super) server: u64,
}

/// The result of registering a write that will set markers.
pub(super) struct MarkedWrite {
    pub(super) id: WriteId,
    pub(super) protection_start: ProtectionStart,
}

/// When the markers of a write begin to protect it.
pub(super) enum ProtectionStart {
    Immediately,
    /// Other nodes may still be reading the previous instance, where the markers have no effect.
    /// They stop once their leases have expired.
    AfterLeases {
        closed_since: BootInstant,
    },
}

/// The write that is to be registered as unprotected.
#[derive(Clone, Copy)]
pub(super) enum WriteToRegister {
    New,
    /// A registered write whose markers could not be set.
    Existing(WriteId),
}

/// The result of registering a write that relies on a closed fence.
pub(super) struct UnprotectedWrite {
    pub(super) id: WriteId,
    /// The write must wait until the leases from before this time have expired.
    pub(super) closed_since: BootInstant,
}

/// The result of trying to agree to open the fence.
#[derive(Debug)]
pub(super) enum AgreementResult {
    Yes,
    /// A write that cannot get markers in the instance may still take effect.
    NotYet,
    /// The node has already agreed to a different instance, so the fence must be closed again
    /// first.
    AgreedToOtherInstance,
    /// The markers of these writes must first be set in the new instance.
    MarkFirst(Vec<UnresolvedWrite>),
}

#[derive(Debug, Default)]
pub(super) struct FenceTracker {
    state: Mutex<FencingState>,
}

#[derive(Debug, Default)]
struct FencingState {
    view: FenceView,
    last_write_number: u64,
    in_flight: HashMap<u64, ProtectionKind>,
    /// The writes whose outcome is unknown.
    unresolved: UnresolvedWrites,
}

impl FenceTracker {
    /// Registers a write that will set its markers in `instance`. Returns `None` if markers there
    /// would not protect it.
    pub(super) fn register_marked(
        &self,
        instance: &Arc<str>,
        fence: &Fence,
    ) -> Option<MarkedWrite> {
        let mut state = self.state.lock();
        if !state.are_markers_effective(instance, fence) {
            return None;
        }

        let has_instance_changed = *fence.instance != **instance;
        let protection_start = match state.view.closure_seen_at() {
            Some(closed_since) if has_instance_changed => {
                ProtectionStart::AfterLeases { closed_since }
            }
            _ => ProtectionStart::Immediately,
        };
        let id = state.register(WriteToRegister::New, ProtectionKind::Marked(Arc::clone(instance)));
        Some(MarkedWrite { id, protection_start })
    }

    /// Registers a write as unprotected if this node already keeps the fence closed.
    pub(super) fn register_if_kept_closed(
        &self,
        write: WriteToRegister,
    ) -> Option<UnprotectedWrite> {
        let mut state = self.state.lock();
        let closed_since = state.view.kept_closed_since()?;
        Some(state.register_unprotected(write, closed_since))
    }

    /// Registers a write as unprotected if `fence` shows a closure that this node has not agreed to
    /// end.
    pub(super) fn register_if_seen_closed(
        &self,
        write: WriteToRegister,
        fence: &Fence,
        now: BootInstant,
    ) -> Option<UnprotectedWrite> {
        let mut state = self.state.lock();
        if !state.view.can_keep_closed(fence) {
            return None;
        }

        let closed_since = state.view.adopt_closure(fence.epoch, now);
        Some(state.register_unprotected(write, closed_since))
    }

    /// Registers a write as unprotected after this node has closed the fence for it.
    pub(super) fn register_after_closing(
        &self,
        write: WriteToRegister,
        epoch: u64,
        closed_at: BootInstant,
    ) -> UnprotectedWrite {
        let mut state = self.state.lock();
        let closed_since = state.view.record_own_closure(epoch, closed_at);
        state.register_unprotected(write, closed_since)
    }

    /// Records that a write either had no effect or is visible to all nodes.
    pub(super) fn record_finished(&self, write: WriteId) {
        self.state.lock().in_flight.remove(&write.number);
    }

    /// Records that the outcome of a write is unknown, so it may take effect until `until`.
    pub(super) fn record_unknown(
        &self,
        write: WriteId,
        keys: Arc<[Key]>,
        until: BootInstant,
        now: BootInstant,
    ) {
        let mut state = self.state.lock();
        state.unresolved.prune_expired(now);
        if let Some(protection) = state.in_flight.remove(&write.number) {
            state.unresolved.add(UnresolvedWrite { keys, protection, until });
        }
    }

    /// Records this node's agreement to open the fence, unless one of its writes prevents that.
    pub(super) fn agree(&self, agreement: &FenceAgreement, now: BootInstant) -> AgreementResult {
        let mut state = self.state.lock();

        // An agreement for an epoch must never change, because markers set since then are in the
        // agreed instance.
        if let Some(earlier) = state.view.agreement_since(agreement.epoch)
            && earlier != agreement
        {
            return AgreementResult::AgreedToOtherInstance;
        }

        state.unresolved.prune_expired(now);
        let instance = &*agreement.instance;
        let are_all_marked =
            state.in_flight.values().all(|protection| protection.is_marked_in(instance));
        if !are_all_marked || state.unresolved.has_untracked() {
            return AgreementResult::NotYet;
        }

        let unmarked = state.unresolved.not_marked_in(instance);
        if !unmarked.is_empty() {
            return AgreementResult::MarkFirst(unmarked);
        }

        state.view.record_agreement(agreement.clone());
        AgreementResult::Yes
    }

    /// Records that the writes from `AgreementResult::MarkFirst` now have markers in `instance`.
    pub(super) fn record_marked_again(&self, marked: &[UnresolvedWrite], instance: &Arc<str>) {
        self.state.lock().unresolved.record_marked(marked, instance);
    }

    pub(super) fn agreement(&self) -> Option<FenceAgreement> {
        self.state.lock().view.agreement().cloned()
    }

    /// Records the incarnation of the database server and returns whether it has changed.
    pub(super) fn observe_server(&self, server: u64) -> bool {
        self.state.lock().view.observe_server(server)
    }

    pub(super) fn observe_fence(&self, fence: &Fence, now: BootInstant) {
        self.state.lock().view.observe_fence(fence, now);
    }

    /// Records that the node's heartbeats have lapsed, so that other nodes may have opened the
    /// fence without it.
    pub(super) fn record_lapse(&self) {
        self.state.lock().view.stop_keeping_closed();
    }

    /// Returns whether no write of this node can still take effect.
    pub(super) fn is_idle(&self, now: BootInstant) -> bool {
        let mut state = self.state.lock();
        state.unresolved.prune_expired(now);
        state.in_flight.is_empty() && state.unresolved.is_empty()
    }
}

impl FencingState {
    /// Returns whether `instance` is the one with which the fence is open or can reopen.
    fn are_markers_effective(&self, instance: &str, fence: &Fence) -> bool {
        if self.view.server() != Some(fence.server) {
            return false;
        }
        if fence.open {
            return *fence.instance == *instance;
        }

        match self.view.agreement_since(fence.epoch) {
            Some(agreement) => agreement.instance == instance,
            None => true,
        }
    }

    fn register_unprotected(
        &mut self,
        write: WriteToRegister,
        closed_since: BootInstant,
    ) -> UnprotectedWrite {
        UnprotectedWrite { id: self.register(write, ProtectionKind::FenceClosed), closed_since }
    }

    fn register(&mut self, write: WriteToRegister, protection: ProtectionKind) -> WriteId {
        let number = match write {
            WriteToRegister::Existing(id) => id.number,
            WriteToRegister::New => {
                self.last_write_number += 1;
                self.last_write_number
            }
        };

        self.in_flight.insert(number, protection);
        WriteId { number, server: self.view.server().unwrap_or_default() }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::redis_cache::limits::CACHE_UNRESOLVED_KEYS_MAX;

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
            let write = fencing.register_marked(&instance, &fence).unwrap().id;
            fencing.record_unknown(write, keys, soon, start);
        };
        for _ in 0..30 {
            abandon(keys(CACHE_UNRESOLVED_KEYS_MAX / 10));
        }
        let tracked = fencing.state.lock().unresolved.not_marked_in("two");
        let held: usize = tracked.iter().map(|one| one.keys.len()).sum();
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
