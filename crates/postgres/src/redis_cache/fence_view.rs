//! Defines `FenceView`, which records what this node has seen of the fence and what it has agreed
//! to. `fencing.rs` keeps it under the same lock as the node's writes.
//!
//! A closed fence reopens only after every node has agreed, so a node keeps it closed by
//! withholding its agreement (see [the protocol](super)).

use kvstore_storage::{FIRST_EPOCH, Fence, FenceAgreement};

use crate::boot_instant::BootInstant;

#[derive(Debug, Default)]
pub(super) struct FenceView {
    /// The most recently seen incarnation of the database server.
    server: Option<u64>,
    /// Set while this node keeps the fence closed.
    kept_closed: Option<ClosedFence>,
    /// This node's latest agreement to open the fence.
    agreement: Option<FenceAgreement>,
    /// The most recent closure that this node has seen. The fence may have reopened since.
    last_seen_closure: Option<ClosedFence>,
}

/// An epoch in which the fence is closed.
#[derive(Debug, Clone, Copy)]
struct ClosedFence {
    epoch: u64,
    /// The time since which the fence is known to be closed.
    since: BootInstant,
}

impl FenceView {
    /// Records the incarnation of the database server and returns whether it has changed. If so,
    /// the view is reset, because the new server's fence may lack this node's latest operations.
    pub(super) fn observe_server(&mut self, server: u64) -> bool {
        let previous = self.server.replace(server);

        let has_changed = previous.is_some_and(|previous| previous != server);
        if has_changed {
            *self = Self { server: Some(server), ..Self::default() };
        }
        has_changed
    }

    /// Records a reading of the fence.
    pub(super) fn observe_fence(&mut self, fence: &Fence, now: BootInstant) {
        if fence.open {
            let has_reopened = self.kept_closed.is_some_and(|closed| closed.epoch < fence.epoch);
            if has_reopened {
                // Other nodes have opened the fence without this node's agreement.
                self.stop_keeping_closed();
            }
            return;
        }

        let has_been_open = fence.epoch > FIRST_EPOCH;
        let is_new_closure = self.last_seen_closure.is_none_or(|seen| seen.epoch < fence.epoch);
        if has_been_open && is_new_closure {
            self.last_seen_closure = Some(ClosedFence { epoch: fence.epoch, since: now });
        }
    }

    pub(super) const fn server(&self) -> Option<u64> {
        self.server
    }

    /// Returns when this node first saw the most recent closure.
    pub(super) fn closure_seen_at(&self) -> Option<BootInstant> {
        self.last_seen_closure.map(|seen| seen.since)
    }

    /// If this node keeps the fence closed, returns the time since which it has been closed.
    pub(super) fn kept_closed_since(&self) -> Option<BootInstant> {
        self.kept_closed.map(|closed| closed.since)
    }

    /// Returns whether `fence` is closed and cannot reopen without a new agreement from this node.
    pub(super) fn can_keep_closed(&self, fence: &Fence) -> bool {
        let has_agreed = self.agreement_since(fence.epoch).is_some();
        !fence.open && self.server == Some(fence.server) && !has_agreed
    }

    /// Keeps a fence closed that another node may have closed. Returns the time since which it has
    /// been closed.
    pub(super) fn adopt_closure(&mut self, epoch: u64, now: BootInstant) -> BootInstant {
        if epoch == FIRST_EPOCH {
            // The fence has never been open, so it counts as closed since the earliest instant.
            return self.keep_closed(epoch, BootInstant::default());
        }

        match self.last_seen_closure {
            Some(seen) if seen.epoch == epoch => self.keep_closed(epoch, seen.since),
            _ => self.keep_closed(epoch, now),
        }
    }

    /// Records that this node has closed the fence, which withdraws its agreement. Returns the time
    /// since which the fence has been closed.
    pub(super) fn record_own_closure(&mut self, epoch: u64, at: BootInstant) -> BootInstant {
        self.agreement = None;
        self.keep_closed(epoch, at)
    }

    /// If this node already keeps the fence closed, the earlier time stays valid and is returned.
    fn keep_closed(&mut self, epoch: u64, since: BootInstant) -> BootInstant {
        self.kept_closed.get_or_insert(ClosedFence { epoch, since }).since
    }

    pub(super) const fn stop_keeping_closed(&mut self) {
        self.kept_closed = None;
    }

    /// Records this node's agreement, after which the fence can open at any time.
    pub(super) fn record_agreement(&mut self, agreement: FenceAgreement) {
        self.stop_keeping_closed();
        self.agreement = Some(agreement);
    }

    pub(super) const fn agreement(&self) -> Option<&FenceAgreement> {
        self.agreement.as_ref()
    }

    /// Returns this node's agreement if it is for `epoch` or a later one.
    pub(super) fn agreement_since(&self, epoch: u64) -> Option<&FenceAgreement> {
        self.agreement().filter(|agreement| agreement.epoch >= epoch)
    }
}
