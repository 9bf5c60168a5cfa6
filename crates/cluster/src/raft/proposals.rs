//! Determines the outcome of a proposal from the state machine, because openraft's errors leave the
//! outcome ambiguous.
//!
//! A proposal has succeeded once this node applies it. If this node first applies an entry from a
//! later term, the proposal will never be applied, because terms never decrease along the log.

use parking_lot::Mutex;
use tokio::sync::oneshot;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProposalOutcome {
    Applied,
    /// The proposal will never be applied.
    Discarded,
    /// This node cannot determine the outcome.
    Unknown,
}

/// The proposal that this node is waiting for. Only one proposal is in flight at a time, so its
/// term identifies it.
#[derive(Default)]
pub(crate) struct ProposalTracker(Mutex<Option<(u64, oneshot::Sender<ProposalOutcome>)>>);

impl ProposalTracker {
    /// Registers a proposal and returns a receiver for its outcome. Call this before proposing.
    pub(crate) fn register(&self, term: u64) -> oneshot::Receiver<ProposalOutcome> {
        let (sender, receiver) = oneshot::channel();
        *self.0.lock() = Some((term, sender));
        receiver
    }

    /// Returns whether a proposal is in flight.
    pub(crate) fn is_waiting(&self) -> bool {
        self.0.lock().is_some()
    }

    /// Reports that the next entry to be applied has this term.
    pub(crate) fn reached_term(&self, term: u64) {
        self.resolve(ProposalOutcome::Discarded, |proposed| proposed < term);
    }

    pub(crate) fn applied(&self, term: u64) {
        self.resolve(ProposalOutcome::Applied, |proposed| proposed == term);
    }

    /// Reports an unknown outcome. Call this if this node will not apply the proposal itself,
    /// because it installed a snapshot or has diverged.
    pub(crate) fn abandon(&self) {
        self.resolve(ProposalOutcome::Unknown, |_| true);
    }

    fn resolve(&self, outcome: ProposalOutcome, matches_term: impl FnOnce(u64) -> bool) {
        if let Some((_, sender)) = self.0.lock().take_if(|(term, _)| matches_term(*term)) {
            // The proposer may have stopped waiting.
            let _ = sender.send(outcome);
        }
    }
}
