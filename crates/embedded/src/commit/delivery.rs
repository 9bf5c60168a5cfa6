//! `Delivery`: how the outcomes of a group reach those who wait for them.

use kvstore_storage::StoreError;
use kvstore_types::Outcome;
use tokio::sync::oneshot;

use crate::engine::Proposal;

type WriteResult = Result<Outcome, StoreError>;

/// A batch's outcome. The first of a group brings those of the others along: waking them is then done by its task, on an async
/// worker, where it costs a push to a queue, and not by the committer, where each costs a system call. The batch goes back to the
/// task that made it, since memory is cheapest to free where it was taken.
pub(super) struct Delivery {
    pub(super) outcome: WriteResult,
    /// Dropped first: the others must not wait until a large batch is freed.
    _others: Deliveries,
    _proposal: Proposal,
}

impl Delivery {
    pub(super) fn new(proposal: Proposal, outcome: WriteResult) -> Self {
        Self { outcome, _others: Deliveries::default(), _proposal: proposal }
    }
}

/// Outcomes on their way to their waiters. They are delivered when this is dropped, by whomever.
#[derive(Default)]
struct Deliveries(Vec<(oneshot::Sender<Delivery>, WriteResult, Proposal)>);

impl Drop for Deliveries {
    fn drop(&mut self) {
        for (waiter, outcome, proposal) in self.0.drain(..) {
            // A caller that went away does not need its answer.
            let _ = waiter.send(Delivery::new(proposal, outcome));
        }
    }
}

impl Deliveries {
    fn deliver(mut self) {
        if let Some((first, outcome, proposal)) = self.0.pop() {
            let _ = first.send(Delivery { outcome, _proposal: proposal, _others: self });
        }
    }
}

/// The batches of a group, with those who wait for their outcomes.
pub(super) struct Waiters {
    pub(super) proposals: Vec<Proposal>,
    pub(super) replies: Vec<oneshot::Sender<Delivery>>,
}

impl Waiters {
    /// Brings each its own outcome.
    pub(super) fn send_outcomes(self, outcomes: impl Iterator<Item = WriteResult>) {
        let all = self.replies.into_iter().zip(outcomes).zip(self.proposals);
        Deliveries(all.map(|((waiter, outcome), proposal)| (waiter, outcome, proposal)).collect())
            .deliver();
    }

    pub(super) fn reject(self, error: &StoreError) {
        self.send_outcomes(std::iter::repeat_with(|| Err(error.clone())));
    }
}
