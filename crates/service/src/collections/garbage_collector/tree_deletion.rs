//! Deletes the entries of a tree that the garbage collector has found to be dead.
//!
//! A rename can race with the collector, but it rewrites the owner record. Every delete is
//! therefore conditional on that record's revision. The head's revision is not a condition, because
//! its key may already hold a new, busy collection. The owner record is deleted last and nothing
//! else is stored, so a deletion survives crashes and works on a full disk.

use std::sync::Arc;

use kvstore_storage::{RejectionReason, SpaceClass};
use kvstore_structures::ServiceError;
use kvstore_types::{
    Condition, Consistency, Entry, Item, Mutation, Projection, RangeQuery, WriteBatch,
};
use metrics::counter;
use tokio::time::{Instant, sleep};

use super::dead_trees::tree_of;
use crate::{Service, limits::COLLECTED_PARTS_MAX, scheduler::writes::BatchWriteOutcome};

pub(super) const DELETED_PARTS: &str = "kvstore_collector_deleted_parts_total";

#[derive(PartialEq, Eq)]
enum Deletion {
    Done,
    /// The owner record has changed, so the tree may be in use and the batch was not applied.
    OwnerChanged,
}

impl Service {
    /// Deletes the parts of a tree and then its owner record, unless that record has changed.
    pub(in crate::collections) async fn delete_tree(
        &self,
        owner: Entry,
    ) -> Result<(), ServiceError> {
        let condition = if kvstore_storage::deliberate_bug::is_enabled("collector-ignores-renames")
        {
            None
        } else {
            Some(Condition::Revision(owner.header.revision))
        };
        let owner_check = Item { key: owner.key.clone(), mutation: Mutation::Check, condition };

        let range = tree_of(&owner)?.parts();
        let mut query = RangeQuery { projection: Projection::Header, ..RangeQuery::of(range) };
        loop {
            let page = self.store.read_range(&query, Consistency::Linearizable).await?.value;
            if self.delete_slowly(&page.entries, &owner_check).await? == Deletion::OwnerChanged {
                return Ok(());
            }

            if page.next.is_none() {
                break;
            }
            if page.next <= query.after {
                return Err(RejectionReason::StoreFailed.caused_by("a listing is stuck").into());
            }
            query.after = page.next;
        }

        self.write_deletes(vec![Item { mutation: Mutation::Delete, ..owner_check }]).await?;
        Ok(())
    }

    /// Deletes parts in batches. To limit the load, it pauses for as long as each batch has taken.
    async fn delete_slowly(
        &self,
        parts: &[Entry],
        owner_check: &Item,
    ) -> Result<Deletion, ServiceError> {
        for batch in parts.chunks(COLLECTED_PARTS_MAX) {
            let started = Instant::now();
            let items = batch.iter().map(deletion_of).chain([owner_check.clone()]).collect();
            if self.write_deletes(items).await? == Deletion::OwnerChanged {
                return Ok(Deletion::OwnerChanged);
            }
            sleep(started.elapsed()).await;
        }
        Ok(Deletion::Done)
    }

    async fn write_deletes(&self, items: Vec<Item>) -> Result<Deletion, ServiceError> {
        let delete_count = items.iter().filter(|item| item.mutation == Mutation::Delete).count();
        let batch = WriteBatch::new(items, None).map_err(|_| ServiceError::unexpected_outcome())?;

        match self.scheduler.write(&Arc::new(batch), SpaceClass::Removal).await? {
            BatchWriteOutcome::Applied(_) => {
                counter!(DELETED_PARTS).increment(delete_count as u64);
                Ok(Deletion::Done)
            }
            BatchWriteOutcome::ConditionFailed(_) => Ok(Deletion::OwnerChanged),
            BatchWriteOutcome::Unchanged | BatchWriteOutcome::PatchConflict(_) => {
                Ok(Deletion::Done)
            }
        }
    }
}

fn deletion_of(part: &Entry) -> Item {
    Item { key: part.key.clone(), mutation: Mutation::Delete, condition: None }
}
