//! `Fencing`: what a node must remember of its own writes, so that it neither agrees to an opening too early nor writes without
//! cover. One lock, no I/O, no clock.
//!
//! A write under way is covered by a mark in an instance of Redis, or *bare*: covered by the fence being closed, for as long as
//! this node does not agree to an opening. So the node agrees only when none of its writes is bare, and all marks stand where the
//! fence is to be opened. Once it has agreed it is no longer closed by its own will, and the next bare write closes anew.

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

/// What keeps others from answering with what a write replaces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ProtectionKind {
    /// Marks in this instance.
    Marked(Arc<str>),
    FenceClosed,
}

/// A write whose outcome is unknown: it may take effect until `until`.
#[derive(Debug, Clone)]
pub(super) struct UnresolvedWrite {
    pub(super) keys: Arc<[Key]>,
    pub(super) protection: ProtectionKind,
    pub(super) until: BootInstant,
}

/// A write under way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct WriteId {
    number: u64,
    /// The run of the backing store's server at whose fence it was covered.
    pub(super) server: u64,
}

/// What a node remembers of its writes.
#[derive(Debug, Default)]
pub(super) struct Fencing {
    state: Mutex<FencingState>,
}

#[derive(Debug, Default)]
struct FencingState {
    last: u64,
    /// The run of the backing store's server that was last seen.
    server: Option<u64>,
    in_flight: HashMap<u64, ProtectionKind>,
    unresolved: Vec<UnresolvedWrite>,
    /// Keys in all of them.
    unresolved_keys: usize,
    /// Until when writes may take effect whose keys are not remembered.
    untracked_until: Option<BootInstant>,
    /// The epoch in which the fence is closed, and since when, without a chance to be opened: this node has not agreed since.
    closed: Option<(u64, BootInstant)>,
    agreed: Option<FenceAgreement>,
    /// The closed epoch that was last seen, and since when.
    seen_closed: Option<(u64, BootInstant)>,
}

/// Whether a node may agree.
#[derive(Debug)]
pub(super) enum AgreementResult {
    Yes,
    /// Writes under way forbid it.
    NotYet,
    /// It has agreed to another instance: the fence must be closed anew first.
    AlreadyAgreedElsewhere,
    /// The marks of these must be set in the new instance first.
    MarkFirst(Vec<UnresolvedWrite>),
}

impl Fencing {
    /// Enters a write that is going to be marked in this instance. `None` where marks there would not be looked at: by others,
    /// who look elsewhere, or after the opening that this node has agreed to. With it comes the moment whose leases must have ended,
    /// if there is one: others may go on with an instance that was used before the closing, where this mark removes nothing.
    pub(super) fn register_marked(
        &self,
        instance: &Arc<str>,
        fence: &Fence,
    ) -> Option<(WriteId, Option<BootInstant>)> {
        let mut state = self.state.lock();
        if state.server != Some(fence.server) {
            return None;
        }
        let is_effective = if fence.open {
            *fence.instance == **instance
        } else {
            state
                .agreed
                .as_ref()
                .is_none_or(|agreed| agreed.epoch < fence.epoch || *agreed.instance == **instance)
        };
        let instance_changed = !fence.open && *fence.instance != **instance;
        let since = state.seen_closed.filter(|_| instance_changed).map(|(_, since)| since);
        is_effective.then(|| (state.register(ProtectionKind::Marked(Arc::clone(instance))), since))
    }

    /// Makes a write bare, a new one where none is given, and tells since when the fence is closed. `None` where it must be closed
    /// first.
    pub(super) fn register_unprotected(
        &self,
        write: Option<WriteId>,
    ) -> Option<(WriteId, BootInstant)> {
        let mut state = self.state.lock();
        let (_, since) = state.closed?;
        Some((state.set_unprotected(write), since))
    }

    /// Makes a write bare where the fence is seen closed, by whomever, and this node has not agreed to its opening.
    pub(super) fn register_if_closed(
        &self,
        write: Option<WriteId>,
        fence: &Fence,
        now: BootInstant,
    ) -> Option<(WriteId, BootInstant)> {
        let mut state = self.state.lock();
        if fence.open
            || state.server != Some(fence.server)
            || state.agreed.as_ref().is_some_and(|agreed| agreed.epoch >= fence.epoch)
        {
            return None;
        }
        // The first epoch was never open: no lease is out.
        let seen =
            state.seen_closed.filter(|(epoch, _)| *epoch == fence.epoch).map(|(_, since)| since);
        let at =
            if fence.epoch == FIRST_EPOCH { BootInstant::default() } else { seen.unwrap_or(now) };
        let (_, since) = *state.closed.get_or_insert((fence.epoch, at));
        Some((state.set_unprotected(write), since))
    }

    /// This node has closed the fence, for this write.
    pub(super) fn closed(
        &self,
        write: Option<WriteId>,
        epoch: u64,
        at: BootInstant,
    ) -> (WriteId, BootInstant) {
        let mut state = self.state.lock();
        state.agreed = None;
        // Closed before and not agreed since: closed all the time.
        let (_, since) = *state.closed.get_or_insert((epoch, at));
        (state.set_unprotected(write), since)
    }

    /// Takes note of the backing store's server. `true` where it is another run than before: the fence there knows nothing of what this
    /// node did since that record was copied, so all of it is forgotten.
    pub(super) fn observe_server(&self, server: u64) -> bool {
        let mut state = self.state.lock();
        let has_changed = state.server.replace(server).is_some_and(|last| last != server);
        if has_changed {
            (state.closed, state.agreed, state.seen_closed) = (None, None, None);
        }
        has_changed
    }

    /// The node was away for so long that others may have gone on without it.
    pub(super) fn record_lapse(&self) {
        self.state.lock().closed = None;
    }

    /// Takes note of the fence: one that is open later than it was closed was opened without this node.
    pub(super) fn observe_fence(&self, fence: &Fence, now: BootInstant) {
        let mut state = self.state.lock();
        if !fence.open
            && fence.epoch > FIRST_EPOCH
            && state.seen_closed.is_none_or(|(epoch, _)| epoch < fence.epoch)
        {
            state.seen_closed = Some((fence.epoch, now));
        }
        if fence.open && state.closed.is_some_and(|(epoch, _)| epoch < fence.epoch) {
            state.closed = None;
        }
    }

    /// A write took no effect, or its effect is seen by all.
    pub(super) fn record_finished(&self, write: WriteId) {
        self.state.lock().in_flight.remove(&write.number);
    }

    /// A write may take effect later. Its keys are remembered, up to a number of them.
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
        let has_capacity = state.unresolved.len() < CACHE_UNRESOLVED_WRITES_MAX;
        if has_capacity && state.unresolved_keys + keys.len() <= CACHE_UNRESOLVED_KEYS_MAX {
            state.unresolved_keys += keys.len();
            state.unresolved.push(UnresolvedWrite { keys, protection, until });
        } else {
            state.untracked_until = state.untracked_until.max(Some(until));
        }
    }

    pub(super) fn agree(&self, agreement: &FenceAgreement, now: BootInstant) -> AgreementResult {
        let mut state = self.state.lock();
        let is_in_instance = |protection: &ProtectionKind| matches!(protection, ProtectionKind::Marked(instance) if **instance == *agreement.instance);
        // Marks that were set since stand where it was agreed before: an agreement to an epoch is never changed.
        if state
            .agreed
            .as_ref()
            .is_some_and(|agreed| agreed.epoch >= agreement.epoch && agreed != agreement)
        {
            return AgreementResult::AlreadyAgreedElsewhere;
        }
        state.prune_expired(now);
        if !state.in_flight.values().all(is_in_instance) || state.untracked_until.is_some() {
            return AgreementResult::NotYet;
        }
        let elsewhere: Vec<_> = state
            .unresolved
            .iter()
            .filter(|write| !is_in_instance(&write.protection))
            .cloned()
            .collect();
        if !elsewhere.is_empty() {
            return AgreementResult::MarkFirst(elsewhere);
        }
        state.closed = None;
        state.agreed = Some(agreement.clone());
        AgreementResult::Yes
    }

    /// The marks of unresolved writes stand in this instance now.
    pub(super) fn record_marked_again(&self, marked: &[UnresolvedWrite], instance: &Arc<str>) {
        let mut state = self.state.lock();
        let marked: HashSet<*const Key> = marked.iter().map(|write| write.keys.as_ptr()).collect();
        for write in &mut state.unresolved {
            if marked.contains(&write.keys.as_ptr()) {
                write.protection = ProtectionKind::Marked(Arc::clone(instance));
            }
        }
    }

    pub(super) fn agreement(&self) -> Option<FenceAgreement> {
        self.state.lock().agreed.clone()
    }

    /// Whether no write is under way and none is unresolved.
    pub(super) fn is_idle(&self, now: BootInstant) -> bool {
        let mut state = self.state.lock();
        state.prune_expired(now);
        state.in_flight.is_empty() && state.unresolved.is_empty() && state.untracked_until.is_none()
    }
}

impl FencingState {
    /// Forgets writes that can't take effect any more.
    fn prune_expired(&mut self, now: BootInstant) {
        let mut pruned_keys = 0;
        self.unresolved.retain(|write| {
            let may_take_effect = write.until > now;
            pruned_keys += if may_take_effect { 0 } else { write.keys.len() };
            may_take_effect
        });
        self.unresolved_keys -= pruned_keys;
        self.untracked_until = self.untracked_until.filter(|until| *until > now);
    }

    fn register(&mut self, protection: ProtectionKind) -> WriteId {
        self.last += 1;
        self.in_flight.insert(self.last, protection);
        WriteId { number: self.last, server: self.server.unwrap_or_default() }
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

    /// Every write whose caller went away was remembered with all its keys, for as long as the fence stayed open or for ever.
    #[test]
    fn abandoned_writes_expire_and_track_a_bounded_number_of_keys() {
        let fencing = Fencing::default();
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
            "marks of unknown keys can't be set elsewhere"
        );
        assert!(!fencing.is_idle(start));
        assert!(
            matches!(fencing.agree(&agreement, late), AgreementResult::Yes),
            "none of them can take effect any more"
        );
        assert!(fencing.is_idle(late) && fencing.state.lock().unresolved.is_empty());
    }
}
