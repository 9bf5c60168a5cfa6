//! Decides on which terms a group's batch gets space on a nearly full disk or in a full cache.

use kvstore_storage::SpaceClass;
use kvstore_types::WriteBatch;

use super::TransactionGroup;
use crate::{
    admission::{cache::DelayedWrite, low_space::SpaceClaim},
    scheduler::transaction::{BoxedTransaction, GroupKind},
};

impl TransactionGroup {
    /// Returns the terms on which the batch may be written if disk space is low.
    pub(super) fn space_claim(&self, batch: &WriteBatch) -> SpaceClaim {
        // On a nearly full disk, a batch can be accepted because of what it does, such as a pop.
        // That must not apply to unrelated writes, or a push would be accepted along with the pop.
        let is_divisible = self.kind != GroupKind::Single
            || self.transactions.iter().any(|transaction| transaction.spec().is_divisible);
        SpaceClaim { class: space_class(&self.transactions, batch), is_divisible }
    }

    /// Counts a batch for the cache, unless it must wait. A transaction that has waited is counted already.
    pub(super) fn admit_to_cache(
        &self,
        batch: &WriteBatch,
        claim: SpaceClaim,
    ) -> Option<DelayedWrite> {
        let cache = self.scheduler.state.cache()?;
        if self.transactions.iter().all(|transaction| transaction.has_waited_for_cache()) {
            return None;
        }
        cache.admit(batch, claim)
    }
}

/// Returns the class to which every transaction that contributes to the batch is entitled. The class
/// decides whether the batch is accepted on a nearly full disk, where `Ordinary` writes stop first.
fn space_class(transactions: &[BoxedTransaction], batch: &WriteBatch) -> SpaceClass {
    let mut adding_transactions = transactions
        .iter()
        .filter(|transaction| transaction.usage().writes > 0 && !transaction.usage().only_removes)
        .peekable();

    if adding_transactions.peek().is_none() {
        SpaceClass::Removal
    } else if adding_transactions
        .all(|transaction| transaction.spec().caller.space_class(batch) == SpaceClass::Reserve)
    {
        SpaceClass::Reserve
    } else {
        SpaceClass::Ordinary
    }
}
