//! The garbage collector, which deletes the trees that no head names anymore.
//!
//! A large collection keeps its elements in a tree of hidden entries, which are called *parts*. The
//! value under the collection's key is its *head*, which names the tree by a random ID. The tree's
//! *owner record* contains the key of that head.
//!
//! Each round lists the owner records, checks their heads (`dead_trees.rs`) and deletes the dead
//! trees (`tree_deletion.rs`). To limit its load, the collector pauses after each page of checks,
//! and after each batch of deletions, for as long as that step took. It has no fixed rate limit,
//! because a fast writer could create garbage at a higher rate.

use futures_util::{StreamExt as _, stream};
use kvstore_types::{Consistency, Entry, RangeQuery};
use metrics::{counter, describe_counter, describe_gauge, gauge};
use tokio::time::{Instant, sleep};

use super::{part_keys::owner_keys, tree_deletion::DELETED_PARTS};
use crate::{
    Service, ServiceError,
    limits::{COLLECTED_PARTS_MAX, COLLECTED_TREES_MAX},
};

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
            // The deletions make their own pauses, so they are not timed here.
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
}
