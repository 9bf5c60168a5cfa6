//! Validates the batch of a bundle of transactions (*jobs*) that have only read. Such a batch
//! consists of conditions, which can usually be checked without a write.

use foldhash::HashSet;
use kvstore_types::{Consistency, Key, WriteBatch, limits::READ_KEYS_MAX};

use super::verdict::Verdict;
use crate::{
    Caller, ServiceError,
    collections::CheckedPages,
    transactions::{
        group::{ReadSource, TransactionBundle, read_source::declared_reads},
        view::{ReadBarrier, TransactionView},
    },
};

impl TransactionBundle {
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
        let capabilities = self.service.store.capabilities();
        let declared = declared_reads(&self.jobs).into_iter().map(|(key, _)| key);
        let checked = batch.items().iter().map(|item| &item.key);
        let keys: HashSet<&Key> = declared.chain(checked).collect();
        if keys.len() > READ_KEYS_MAX || !capabilities.common_snapshot {
            return Ok(None);
        }

        // Local data is recent enough, because the attempt has already made a linearizable read.
        let is_local = capabilities.store_wide_order;
        let consistency = if is_local { Consistency::Stale } else { Consistency::Linearizable };
        let keys: Vec<Key> = keys.into_iter().cloned().collect();
        let result = self.service.store.read_many(&keys, consistency).await;
        let read = match result.map_err(ServiceError::from) {
            Ok(read) => read,
            Err(error) if error.is_too_large_to_read() || error.may_succeed_in_parts() => {
                return Ok(None);
            }
            Err(error) => return Err(error),
        };

        let mut view = Box::new(self.service.view(Caller::anonymous(), keys.len()));
        view.insert_all(&keys, read);
        // Each key occupies one slot of the view, and all of them come from the same snapshot.
        view.snapshot_slot_count = keys.len();
        view.allow_undeclared_reads(ReadBarrier::Passed);
        Ok(Some(view))
    }
}
