//! The garbage collector, which deletes the trees that no head names anymore.
//!
//! Each round lists the owner records of all trees, checks their heads (`dead_trees.rs`)
//! and deletes the dead trees (`tree_deletion.rs`). To limit its load, the collector pauses after
//! each page of checks, and after each batch of deletions, for as long as that step took. It pauses
//! much longer after a page without a dead tree. It has no fixed rate limit, because a fast writer
//! could create garbage at a higher rate.

mod dead_trees;
pub(super) mod idle_rounds;
pub(super) mod round_timer;
mod tree_deletion;

use futures_util::{StreamExt as _, stream};
use kvstore_storage::{StoreError, job_health};
use kvstore_structures::{ServiceError, limits::RETAINED_READ_KEYS_MAX, part_keys::owner_keys};
use kvstore_types::{Consistency, Entry, Key, RangeQuery};
use metrics::{counter, describe_counter, describe_gauge, gauge};
use tokio::time::{Instant, sleep};

use self::{
    dead_trees::OwnerRecord,
    idle_rounds::{IdleRounds, RoundSummary},
    round_timer::RoundTimer,
    tree_deletion::DELETED_PARTS,
};
use crate::{
    Service,
    limits::{COLLECTED_TREES_MAX, COLLECTOR_REST_FACTOR},
};

const JOB: &str = "delete the elements of deleted collections";
const BACKLOG: &str = "kvstore_collector_backlog";

/// The progress of one round of the collector.
#[derive(Default)]
struct CollectorRound {
    /// The number of dead trees that the round has found but not deleted.
    backlog: u32,
    summary: RoundSummary,
    first_error: Option<ServiceError>,
}

impl CollectorRound {
    fn record_error(&mut self, error: ServiceError) {
        self.first_error.get_or_insert(error);
    }

    fn publish_backlog(&self) {
        gauge!(BACKLOG).set(self.backlog);
    }
}

impl Service {
    pub(crate) async fn run_collector(&self) {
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

        let mut rounds = IdleRounds::default();
        let mut timer = RoundTimer::new(self);
        loop {
            timer.wait().await;
            let round = self.run_collector_round(COLLECTOR_REST_FACTOR);
            job_health::record(JOB, &rounds.run_if_needed(self, round).await);
        }
    }

    pub(crate) async fn collect_garbage_or_warn(&self) {
        job_health::record(JOB, &self.collect_garbage().await);
    }

    /// Runs one round for a caller that is waiting, and therefore without long pauses.
    pub(super) async fn collect_garbage(&self) -> Result<(), ServiceError> {
        let rest_factor = 1;
        self.run_collector_round(rest_factor).await.map(drop)
    }

    /// An error in one tree does not keep the others from being collected. `rest_factor` lengthens
    /// the pause after a page without a dead tree.
    async fn run_collector_round(&self, rest_factor: u32) -> Result<RoundSummary, ServiceError> {
        let mut query =
            RangeQuery { limit: RETAINED_READ_KEYS_MAX, ..RangeQuery::of(owner_keys()) };
        let mut round = CollectorRound::default();

        while self.store.may_collect_garbage() {
            let started = Instant::now();
            let page = self.store.read_range(&query, Consistency::Linearizable).await?.value;
            let unnamed = self.find_unnamed_trees(page.entries, &mut round).await?;
            let pause_factor = if unnamed.is_empty() { rest_factor } else { 1 };
            let dead = self.find_dead_trees(unnamed, &mut round).await;
            // The deletions make their own pauses, so they are not timed here.
            let pause = started.elapsed() * pause_factor;

            self.delete_trees(dead, &mut round).await;

            let has_next_page = page.next.is_some() && page.next > query.after;
            if !has_next_page {
                round.summary.is_complete = self.store.may_collect_garbage();
                break;
            }
            query.after = page.next;
            sleep(pause.min(self.scheduler.views.collections.collect_every)).await;
        }

        round.publish_backlog();
        round.first_error.map_or(Ok(round.summary), Err)
    }

    /// Reads the heads of a page of owner records with one request, and returns the records whose
    /// heads do not name their trees.
    async fn find_unnamed_trees(
        &self,
        entries: Vec<Entry>,
        round: &mut CollectorRound,
    ) -> Result<Vec<OwnerRecord>, ServiceError> {
        let mut unnamed = Vec::new();
        let mut owners = Vec::new();
        let mut head_keys = Vec::new();
        for entry in entries {
            match OwnerRecord::parse(entry) {
                Ok(owner) => match owner.head_key.clone() {
                    Some(key) => {
                        head_keys.push(key);
                        owners.push(owner);
                    }
                    None => unnamed.push(owner),
                },
                Err(error) => round.record_error(error),
            }
        }

        let heads = self.read_retained_each(&head_keys).await?;
        for (owner, head) in owners.into_iter().zip(heads) {
            match head {
                Ok(Some(head)) if owner.may_be_named_by(&head) => round.summary.watch_expiry(&head),
                Ok(_) => unnamed.push(owner),
                Err(error) => round.record_error(error),
            }
        }
        Ok(unnamed)
    }

    /// Reads keys with `Store::read_retained`, and returns a result for each of them. If the request
    /// finds corrupt data, they are read one at a time, so that one key cannot stop every round.
    pub(crate) async fn read_retained_each(
        &self,
        keys: &[Key],
    ) -> Result<Vec<Result<Option<Entry>, ServiceError>>, ServiceError> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }

        match self.store.read_retained(keys).await {
            Ok(read) => return Ok(read.value.into_iter().map(Ok).collect()),
            Err(StoreError::Corrupt(_) | StoreError::Read(_)) => {}
            Err(error) => return Err(error.into()),
        }

        let mut results = Vec::with_capacity(keys.len());
        for key in keys.chunks(1) {
            let read = self.store.read_retained(key).await;
            results.push(read.map(|mut read| read.value.pop().flatten()).map_err(Into::into));
        }
        Ok(results)
    }

    /// Returns those owner records whose trees are dead, and adds them to the backlog.
    async fn find_dead_trees(
        &self,
        unnamed: Vec<OwnerRecord>,
        round: &mut CollectorRound,
    ) -> Vec<Entry> {
        let checks = stream::iter(unnamed)
            .map(|owner: OwnerRecord| async {
                self.is_dead(&owner).await.map(|is_dead| (owner.entry, is_dead))
            })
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
    async fn delete_trees(&self, owners: Vec<Entry>, round: &mut CollectorRound) {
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
