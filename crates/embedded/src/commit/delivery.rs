//! Delivers the outcomes of a commit group to the waiting tasks.

use kvstore_storage::StoreError;
use kvstore_types::Outcome;
use tokio::sync::oneshot;

use crate::engine::Proposal;

type WriteResult = Result<Outcome, StoreError>;

/// The outcome of one batch.
///
/// The first delivery of a group also carries all the other outcomes, so its receiver wakes the
/// other waiters. Waking a task from an async worker costs only a queue push, whereas waking it
/// from the committer thread costs a system call. The batch is returned to the task that created
/// it, because memory is cheapest to free on the thread that allocated it.
pub(super) struct Delivery {
    pub(super) outcome: WriteResult,
    /// Must be dropped first, so that the other waiters are not delayed while a large batch is
    /// freed.
    _others: Deliveries,
    _proposal: Proposal,
}

impl Delivery {
    pub(super) fn new(proposal: Proposal, outcome: WriteResult) -> Self {
        Self { outcome, _others: Deliveries::default(), _proposal: proposal }
    }
}

/// Outcomes that have not been delivered yet. Dropping this value delivers them.
#[derive(Default)]
struct Deliveries(Vec<(oneshot::Sender<Delivery>, WriteResult, Proposal)>);

impl Drop for Deliveries {
    fn drop(&mut self) {
        for (waiter, outcome, proposal) in self.0.drain(..) {
            // Sending fails only if the caller is no longer waiting.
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

/// The batches of a group and the reply channel of each batch.
pub(super) struct Waiters {
    pub(super) proposals: Vec<Proposal>,
    pub(super) replies: Vec<oneshot::Sender<Delivery>>,
}

impl Waiters {
    /// Sends each waiter its outcome.
    pub(super) fn send_outcomes(self, outcomes: impl Iterator<Item = WriteResult>) {
        let all = self.replies.into_iter().zip(outcomes).zip(self.proposals);
        Deliveries(all.map(|((waiter, outcome), proposal)| (waiter, outcome, proposal)).collect())
            .deliver();
    }

    pub(super) fn reject(self, error: &StoreError) {
        self.send_outcomes(std::iter::repeat_with(|| Err(error.clone())));
    }
}
