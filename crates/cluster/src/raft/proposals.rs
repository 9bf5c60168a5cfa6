//! What became of a proposal, as the state tells it: the errors of the Raft library leave that open.
//!
//! It was applied once this node applies it, and never will be once an entry of a later term is applied here first: terms do not fall along a
//! log.

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// What became of a proposal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProposalOutcome {
    Applied,
    /// It never will be.
    Discarded,
    /// This node cannot find out.
    Unknown,
}

/// The proposal that this node waits for. There is one at a time, so its term identifies it.
#[derive(Default)]
pub(crate) struct Proposals(Mutex<Option<(u64, oneshot::Sender<ProposalOutcome>)>>);

impl Proposals {
    /// To be called before it is proposed.
    pub(crate) fn register(&self, term: u64) -> oneshot::Receiver<ProposalOutcome> {
        let (sender, receiver) = oneshot::channel();
        *self.0.lock() = Some((term, sender));
        receiver
    }

    /// Whether this node waits for one.
    pub(crate) fn is_waiting(&self) -> bool {
        self.0.lock().is_some()
    }

    /// An entry of this term comes next.
    pub(crate) fn reached_term(&self, term: u64) {
        self.sender(ProposalOutcome::Discarded, |proposed| proposed < term);
    }

    pub(crate) fn applied(&self, term: u64) {
        self.sender(ProposalOutcome::Applied, |proposed| proposed == term);
    }

    /// This node will not apply the proposal, because it installed a snapshot or has diverged.
    pub(crate) fn abandon(&self) {
        self.sender(ProposalOutcome::Unknown, |_| true);
    }

    fn sender(&self, outcome: ProposalOutcome, matches_term: impl FnOnce(u64) -> bool) {
        if let Some((_, sender)) = self.0.lock().take_if(|(term, _)| matches_term(*term)) {
            // Who gave up waiting does not need it.
            let _ = sender.send(outcome);
        }
    }
}
