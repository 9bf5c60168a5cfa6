//! Commits a bundle whose jobs have only read, but have asked to rewrite keys unchanged so that
//! earlier writes conflict (`TransactionView::fence_earlier_writes`).
//!
//! A store that accepts no writes still serves reads. It rejects those earlier writes too, so the
//! reads then only have to be validated. After a timeout or an overload, an earlier write may still
//! commit, so the reads fail.

use kvstore_storage::RejectionReason::{DataDamaged, DatabaseReadOnly, DiskFull};
use kvstore_types::{Item, Mutation, WriteBatch};

use super::verdict::Verdict;
use crate::{ServiceError, collections::CheckedPages, transactions::group::TransactionBundle};

impl TransactionBundle {
    /// Returns whether no job has written anything itself.
    pub(super) fn only_fences(&self) -> bool {
        self.jobs.iter().all(|job| job.usage.writes == 0)
    }

    pub(super) async fn fence_or_validate(
        &mut self,
        batch: WriteBatch,
        pages: CheckedPages,
    ) -> Result<Verdict, ServiceError> {
        let conditional_items = batch.items().iter().filter(|item| item.condition.is_some());
        let checks = conditional_items.map(check_of).collect();

        match self.write(batch, pages).await {
            Err(error) if accepts_no_writes(&error) => {
                let checks = WriteBatch::last_of_each(checks).map_err(|_| error)?;
                self.validate_reads(checks, CheckedPages::default()).await
            }
            result => result,
        }
    }
}

fn check_of(item: &Item) -> Item {
    Item { key: item.key.clone(), mutation: Mutation::Check, condition: item.condition }
}

/// A fence is admitted like a deletion, so a disk that rejects it rejects every write.
fn accepts_no_writes(error: &ServiceError) -> bool {
    !error.is_outcome_unknown()
        && matches!(error.reason(), Some(DatabaseReadOnly | DataDamaged | DiskFull))
}
