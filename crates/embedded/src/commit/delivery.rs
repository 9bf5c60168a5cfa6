//! Delivers the outcomes of a commit group to the waiting tasks.

use kvstore_storage::StoreError;
use kvstore_types::Outcome;
use tokio::sync::oneshot;

use crate::engine::WriteProposal;

type WriteResult = Result<Outcome, StoreError>;

/// The outcome of one batch.
///
/// Waking a task costs a system call from the committer thread, but only a queue push from an async
/// worker. The committer therefore wakes just one waiter per group and gives it all the outcomes.
/// When that waiter drops its delivery, the other waiters receive theirs.
///
/// A delivery also returns the batch to the task that created it, because memory is cheapest to
/// free on the thread that allocated it.
pub(super) struct OutcomeDelivery {
    pub(super) outcome: WriteResult,
    /// Must be dropped first, so that the other waiters are not delayed while a large batch is
    /// freed.
    _others: PendingDeliveries,
    _proposal: WriteProposal,
}

impl OutcomeDelivery {
    pub(super) fn new(proposal: WriteProposal, outcome: WriteResult) -> Self {
        Self { outcome, _others: PendingDeliveries::default(), _proposal: proposal }
    }
}

/// Outcomes that have not been delivered yet. Dropping this value delivers them.
#[derive(Default)]
struct PendingDeliveries(Vec<PendingDelivery>);

struct PendingDelivery {
    waiter: oneshot::Sender<OutcomeDelivery>,
    outcome: WriteResult,
    proposal: WriteProposal,
}

impl Drop for PendingDeliveries {
    fn drop(&mut self) {
        for PendingDelivery { waiter, outcome, proposal } in self.0.drain(..) {
            // Sending fails only if the caller is no longer waiting.
            let _ = waiter.send(OutcomeDelivery::new(proposal, outcome));
        }
    }
}

impl PendingDeliveries {
    /// Wakes one waiter, and leaves the other deliveries to it.
    fn deliver(mut self) {
        if let Some(PendingDelivery { waiter, outcome, proposal }) = self.0.pop() {
            let _ = waiter.send(OutcomeDelivery { outcome, _proposal: proposal, _others: self });
        }
    }
}

/// The batches of a group and the reply channel of each batch.
pub(super) struct GroupWaiters {
    pub(super) proposals: Vec<WriteProposal>,
    pub(super) replies: Vec<oneshot::Sender<OutcomeDelivery>>,
}

impl GroupWaiters {
    /// Sends each waiter its outcome.
    pub(super) fn send_outcomes(self, outcomes: impl Iterator<Item = WriteResult>) {
        let all = self.replies.into_iter().zip(outcomes).zip(self.proposals);
        let pending =
            all.map(|((waiter, outcome), proposal)| PendingDelivery { waiter, outcome, proposal });
        PendingDeliveries(pending.collect()).deliver();
    }

    pub(super) fn reject(self, error: &StoreError) {
        self.send_outcomes(std::iter::repeat_with(|| Err(error.clone())));
    }
}
