//! Checks the batch of a group that has only read. Such a batch consists of conditions, which can
//! usually be checked without a write.
//!
//! A transaction that has only read may still ask to rewrite keys unchanged, so that earlier writes
//! conflict (`TransactionView::fence_earlier_writes`). A store that accepts no writes rejects those
//! earlier writes too, so the reads then only have to be validated. After a timeout or an overload,
//! an earlier write may still commit, so the reads fail.

use foldhash::{HashMap, HashSet};
use kvstore_structures::{Caller, CheckedPages, ReadBarrier, ServiceError, TransactionView};
use kvstore_types::{
    Consistency, Item, Key, Mutation, Projection, WriteBatch, limits::READ_KEYS_MAX,
};

use super::{
    TransactionGroup,
    attempt::{ReadSource, Verdict},
    declared_keys::declared_reads,
};

impl TransactionGroup {
    /// Checks the conditions by reading their keys again. If the store cannot read them at one point
    /// in time, the batch is submitted like a write, which also checks its conditions.
    pub(super) async fn validate_reads(
        &mut self,
        batch: WriteBatch,
        pages: CheckedPages,
    ) -> Result<Verdict, ServiceError> {
        let Some(view) = self.read_for_validation(&batch).await? else {
            return self.write(batch, pages).await;
        };

        let changed_keys: HashSet<Key> = view.failed_conditions(&batch).collect();
        // After a conflict, the next attempt runs on the entries that were just read.
        self.source = ReadSource::Validation(view);
        if changed_keys.is_empty() {
            Ok(Verdict::Accepted)
        } else {
            Ok(Verdict::KeysChanged(changed_keys))
        }
    }

    /// Reads the keys of a read-only batch at one point in time, which validates the batch without
    /// a write. Returns `None` if the store cannot do that.
    async fn read_for_validation(
        &mut self,
        batch: &WriteBatch,
    ) -> Result<Option<Box<TransactionView>>, ServiceError> {
        let store = &*self.scheduler.views.store;
        let (keys, value_count) = self.keys_to_validate(batch);
        if keys.len() > READ_KEYS_MAX || !store.capabilities().common_snapshot {
            return Ok(None);
        }

        // The attempt has already made a linearizable read.
        let consistency = store.consistency_after(Consistency::Linearizable);
        let result = store.read_values_and_headers(&keys, value_count, consistency).await;
        let read = match result.map_err(ServiceError::from) {
            Ok(read) => read,
            Err(error) if error.is_too_large_to_read() || error.may_succeed_in_parts() => {
                return Ok(None);
            }
            Err(error) => return Err(error),
        };

        let mut view = Box::new(self.scheduler.views.view(Caller::anonymous(), keys.len()));
        view.insert_all(&keys, read);
        view.mark_as_read_together();
        view.allow_undeclared_reads(ReadBarrier::Passed);
        Ok(Some(view))
    }

    /// Returns the declared and the checked keys, and the number of leading ones whose values another
    /// attempt would need.
    fn keys_to_validate(&self, batch: &WriteBatch) -> (Vec<Key>, usize) {
        let checked = batch.items().iter().map(|item| (&item.key, Projection::Full));
        // A declaration replaces the projection of a checked key.
        let projections: HashMap<_, _> =
            checked.chain(declared_reads(&self.transactions)).collect();

        let keys_with = |wanted: Projection| {
            let reads = projections.iter().filter(move |(_, projection)| **projection == wanted);
            reads.map(|(key, _)| (*key).clone())
        };
        let mut keys = Vec::from_iter(keys_with(Projection::Full));
        let value_count = keys.len();
        keys.extend(keys_with(Projection::Header));
        (keys, value_count)
    }

    pub(super) async fn rewrite_or_validate(
        &mut self,
        batch: WriteBatch,
        pages: CheckedPages,
        may_be_stale: bool,
    ) -> Result<Verdict, ServiceError> {
        let conditional_items = batch.items().iter().filter(|item| item.condition.is_some());
        let checks = conditional_items.map(check_of).collect();

        // A rewrite is admitted like a deletion, so a disk that rejects it rejects every write.
        match self.write(batch, pages).await {
            Err(error) if error.spares_reads() && may_be_stale => {
                // Without a handover, the next attempt makes the linearizable read that this one
                // has skipped.
                self.handover = None;
                Ok(Verdict::MustRunAgain)
            }
            Err(error) if error.spares_reads() => {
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
