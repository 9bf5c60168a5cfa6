//! What became of a proposal, as the state tells it: the errors of the Raft library leave that open.
//!
//! It was applied once this node applies it, and never will be once an entry of a later term is applied here first: terms do not fall along a
//! log.

use kvstore_storage::Position;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// What became of a proposal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    Applied,
    /// It never will be.
    Never,
    /// The contents came from another node meanwhile.
    Unknown,
}

struct Proposed {
    term: u64,
    evaluated_on: Position,
    tell: oneshot::Sender<Fate>,
}

/// The proposal that this node waits for. There is one at a time.
#[derive(Default)]
pub(crate) struct Proposals(Mutex<Option<Proposed>>);

impl Proposals {
    /// To be called before it is proposed.
    pub(crate) fn expect(&self, term: u64, evaluated_on: Position) -> oneshot::Receiver<Fate> {
        let (tell, fate) = oneshot::channel();
        *self.0.lock() = Some(Proposed { term, evaluated_on, tell });
        fate
    }

    /// Whether this node waits for one.
    pub(crate) fn is_waiting(&self) -> bool {
        self.0.lock().is_some()
    }

    /// An entry of this term comes next.
    pub(crate) fn reached(&self, term: u64) {
        self.tell(Fate::Never, |proposed| proposed.term < term);
    }

    /// A proposal was applied, or passed over since it did not fit.
    pub(crate) fn decided(&self, term: u64, evaluated_on: Position, fits: bool) {
        let fate = if fits { Fate::Applied } else { Fate::Never };
        self.tell(fate, |proposed| proposed.term == term && proposed.evaluated_on == evaluated_on);
    }

    /// The contents were replaced.
    pub(crate) fn replaced(&self) {
        self.tell(Fate::Unknown, |_| true);
    }

    fn tell(&self, fate: Fate, of: impl FnOnce(&Proposed) -> bool) {
        if let Some(proposed) = self.0.lock().take_if(|proposed| of(proposed)) {
            // Who gave up waiting does not need it.
            let _ = proposed.tell.send(fate);
        }
    }
}
