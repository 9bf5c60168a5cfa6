//! The garbage collector, which deletes the trees that no head names anymore.
//!
//! A large collection keeps its elements in a tree of hidden entries, which are called *parts*. The
//! value under the collection's key is its *head*, which names the tree by a random ID.
//!
//! Each tree has an *owner record*, which contains the key of the tree's head. The collector lists
//! these records and reads the head that each one points to. A tree that has lost its head can
//! never be used again, because a write can only copy a tree's ID from a head that still exists.
//! The only race is a rename between reading the owner record and reading the head. A rename
//! rewrites the owner record, so every delete is conditional on that record's revision. The head's
//! revision is not a condition, because its key may already hold a new, busy collection.
//!
//! The owner record is deleted last and nothing else is stored, so the collector survives crashes
//! and works on a full disk. To limit its load, the collector sleeps for as long as it has worked.
//! It has no fixed rate limit, because a fast writer could create garbage at a higher rate.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use kvstore_storage::{RejectionReason, SpaceClass, StoreError};
use kvstore_types::{
    CollectionKind, Condition, Consistency, Entry, Item, Key, MediaType, Mutation, Projection,
    RangeQuery, WriteBatch,
};
use metrics::{counter, describe_counter, describe_gauge, gauge};
use tokio::time::{Instant, sleep};

use super::{
    head::CollectionHead,
    part_keys::{TreeId, owner_keys},
};
use crate::{
    Caller, Service, ServiceError,
    limits::{COLLECTED_PARTS_MAX, COLLECTED_TREES_MAX},
    service::BatchWriteOutcome,
};

const DELETED_PARTS: &str = "kvstore_collector_deleted_parts_total";
const BACKLOG: &str = "kvstore_collector_backlog";

/// The progress of one round of the collector.
#[derive(Default)]
struct Round {
    /// The number of dead trees that the round has found but not deleted.
    backlog: u32,
    first_error: Option<ServiceError>,
}

impl Round {
    fn record_error(&mut self, error: ServiceError) {
        self.first_error.get_or_insert(error);
    }

    fn publish_backlog(&self) {
        gauge!(BACKLOG).set(self.backlog);
    }
}

impl Service {
    pub(super) async fn run_collector(&self) {
        describe_counter!(
            DELETED_PARTS,
            "Hidden entries that the garbage collector has removed. A large collection stores its \
             elements in such entries, which become garbage when the collection is deleted."
        );
        describe_gauge!(
            BACKLOG,
            "Deleted large collections whose elements are waiting for garbage collection. The \
             count includes only the collections that the garbage collector has found so far."
        );

        counter!(DELETED_PARTS).increment(0);
        gauge!(BACKLOG).set(0);

        loop {
            sleep(self.collections.collect_every).await;
            self.collect_garbage_or_warn().await;
        }
    }

    pub(crate) async fn collect_garbage_or_warn(&self) {
        let result = self.collect_garbage().await;
        kvstore_storage::job_health::record("delete the elements of deleted collections", &result);
    }

    /// Runs one round. An error in one tree does not keep the others from being collected.
    pub(super) async fn collect_garbage(&self) -> Result<(), ServiceError> {
        let mut query = RangeQuery { limit: COLLECTED_PARTS_MAX, ..RangeQuery::of(owner_keys()) };
        let mut round = Round::default();

        while self.store.may_collect_garbage() {
            let started = Instant::now();
            let page = self.store.read_range(&query, Consistency::Linearizable).await?.value;
            let dead = self.find_dead_trees(page.entries, &mut round).await;
            let pause = started.elapsed();

            self.delete_trees(dead, &mut round).await;

            let has_next_page = page.next.is_some() && page.next > query.after;
            if !has_next_page {
                break;
            }
            query.after = page.next;
            sleep(pause).await;
        }

        round.publish_backlog();
        round.first_error.map_or(Ok(()), Err)
    }

    /// Returns those owner records whose trees are dead, and adds them to the backlog.
    async fn find_dead_trees(&self, owners: Vec<Entry>, round: &mut Round) -> Vec<Entry> {
        let checks = stream::iter(owners)
            .map(|owner: Entry| async { self.is_dead(&owner).await.map(|dead| (owner, dead)) })
            .buffer_unordered(COLLECTED_TREES_MAX);

        let mut dead = Vec::new();
        for result in checks.collect::<Vec<_>>().await {
            match result {
                Ok((owner, true)) => dead.push(owner),
                Ok((_, false)) => {}
                Err(error) => round.record_error(error),
            }
        }

        round.backlog += dead.len() as u32;
        round.publish_backlog();
        dead
    }

    /// Deletes several trees concurrently, and removes them from the backlog.
    async fn delete_trees(&self, owners: Vec<Entry>, round: &mut Round) {
        let mut deletions = stream::iter(owners)
            .map(|owner| self.delete_tree(owner))
            .buffer_unordered(COLLECTED_TREES_MAX);

        while let Some(result) = deletions.next().await {
            match result {
                Ok(()) => round.backlog -= 1,
                Err(error) => round.record_error(error),
            }
            round.publish_backlog();
        }
    }

    /// Returns whether the record's tree may be deleted now, because the key in the record no
    /// longer names the tree. On PostgreSQL, such a tree is first only marked as dead, and the
    /// result is `false` until the next round.
    async fn is_dead(&self, owner: &Entry) -> Result<bool, ServiceError> {
        let tree = tree_of(owner)?;
        let name = owner.value.clone().ok_or_else(|| corrupt(owner))?;

        // An earlier round has marked the tree as dead.
        if name.is_empty() {
            return Ok(true);
        }

        let key = Key::from_bytes(&name).map_err(|_| corrupt(owner))?;
        let is_named = self.key_may_name(&key, tree).await?;
        if is_named || !self.store.may_collect_garbage() {
            return Ok(false);
        }
        // Only PostgreSQL lacks a store-wide order of commits. On other stores, the read is enough.
        if self.store.capabilities().store_wide_order {
            return Ok(true);
        }

        // A PostgreSQL database can be sharded at any time. A commit that spans shards can then
        // make an owner record visible before its head, so a live tree looks dead. Only a write
        // waits for such a commit to finish, so check the head again in a write transaction. The
        // next round then deletes the tree.
        self.mark_if_dead(tree, key, name).await?;
        Ok(false)
    }

    /// Marks a tree as dead by storing an empty owner record, if `key` does not name the tree and
    /// the record still contains `name`.
    async fn mark_if_dead(&self, tree: TreeId, key: Key, name: Bytes) -> Result<(), ServiceError> {
        let caller = Arc::new(Caller::root().with_staging());
        // This is the estimated work of the transaction.
        let steps = 1;

        self.transact_on_key(caller, key.clone(), steps, move |view| {
            let head = view.get(&key, Projection::Full)?;
            if head.is_some_and(|head| may_name(tree, head.media_type.as_ref(), &head.bytes)) {
                return Ok(());
            }

            let current_name = view.read_validated_part(&tree.owner_key())?;
            if current_name.as_ref() == Some(&name) {
                view.write_part(&tree.owner_key(), Some(Bytes::new()), None)?;
            }
            Ok(())
        })
        .await
    }

    /// Reads the value of a key, and applies [`may_name`] to it.
    async fn key_may_name(&self, key: &Key, tree: TreeId) -> Result<bool, ServiceError> {
        // The key may now hold a large value, so look at its type first. `read_retained` also finds
        // an expired head that could become visible again because the clock may be wrong.
        let head = match self.store.read_retained(key, Projection::Header).await? {
            Some(entry) if CollectionKind::of(entry.media_type.as_ref()).is_some() => {
                self.store.read_retained(key, Projection::Full).await?
            }
            _ => None,
        };

        // A head without a value counts as corrupt, so its tree is kept.
        Ok(head.is_some_and(|head| {
            may_name(tree, head.media_type.as_ref(), &head.value.unwrap_or_default())
        }))
    }

    /// Deletes the parts of a tree, unless its owner record has changed.
    pub(super) async fn delete_tree(&self, owner: Entry) -> Result<(), ServiceError> {
        let condition = if kvstore_storage::mutant::is_enabled("collector-ignores-renames") {
            None
        } else {
            Some(Condition::Revision(owner.header.revision))
        };
        let on_owner = |mutation| Item { key: owner.key.clone(), mutation, condition };

        let range = tree_of(&owner)?.parts();
        let mut query = RangeQuery { projection: Projection::Header, ..RangeQuery::of(range) };
        loop {
            let page = self.store.read_range(&query, Consistency::Linearizable).await?.value;
            let is_still_dead =
                self.delete_slowly(&page.entries, &on_owner(Mutation::Check)).await?;
            if !is_still_dead {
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

        let part_count = 1;
        self.delete_parts(vec![on_owner(Mutation::Delete)], part_count).await?;
        Ok(())
    }

    /// Deletes parts in batches that each contain `check`, and pauses after each batch. Returns
    /// `false` as soon as the check fails.
    async fn delete_slowly(&self, parts: &[Entry], check: &Item) -> Result<bool, ServiceError> {
        for batch in parts.chunks(COLLECTED_PARTS_MAX) {
            let started = Instant::now();
            let items = batch.iter().map(deletion_of).chain([check.clone()]).collect();
            let is_still_dead = self.delete_parts(items, batch.len()).await?;
            if !is_still_dead {
                return Ok(false);
            }
            sleep(started.elapsed()).await;
        }
        Ok(true)
    }

    /// Writes a batch of deletes. Returns `false` if its condition failed. `parts` is the number of
    /// deleted entries for the metrics, which excludes an item that only checks the owner record.
    async fn delete_parts(&self, items: Vec<Item>, parts: usize) -> Result<bool, ServiceError> {
        let batch = WriteBatch::new(items, None).map_err(|_| ServiceError::unexpected_outcome())?;
        let outcome = self.write(&Arc::new(batch), SpaceClass::Removal).await?;

        if matches!(outcome, BatchWriteOutcome::Applied(_)) {
            counter!(DELETED_PARTS).increment(parts as u64);
        }
        Ok(!matches!(outcome, BatchWriteOutcome::ConditionFailed(_)))
    }
}

/// Returns whether a value is a head that names `tree`. Also returns `true` for a corrupt head,
/// because that head might refer to the tree.
fn may_name(tree: TreeId, media_type: Option<&MediaType>, bytes: &[u8]) -> bool {
    CollectionKind::of(media_type).is_some_and(|kind| {
        match CollectionHead::decode(kind, &bytes.to_vec().into()) {
            Ok(head) => head.trees().any(|named| named == tree),
            Err(_) => true,
        }
    })
}

fn deletion_of(part: &Entry) -> Item {
    Item { key: part.key.clone(), mutation: Mutation::Delete, condition: None }
}

fn tree_of(owner: &Entry) -> Result<TreeId, ServiceError> {
    TreeId::from_owner_key(&owner.key).ok_or_else(|| corrupt(owner))
}

fn corrupt(owner: &Entry) -> ServiceError {
    StoreError::Corrupt(format!("the owner record {:?} is invalid", owner.key)).into()
}
