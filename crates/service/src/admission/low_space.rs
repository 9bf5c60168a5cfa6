//! Chooses the [`SpaceClass`] of a write that the store has rejected as new data, and submits it
//! again. The store then decides by the bytes that are free, so no rule here can fill the disk.
//!
//! A class normally follows from what the write is and who sends it. Deletes, pops and trims are
//! removals, and a token with the `reserve` permission may write anything. Any other batch is
//! compared with the stored entries, to find the small writes that help to drain a queue.

mod job_libraries;
mod key_change;

use std::sync::{
    Arc,
    atomic::{AtomicI64, Ordering},
};

use kvstore_storage::{RejectionReason, SpaceClass, Store, StoreError};
use kvstore_types::{Mutation, Outcome, Timestamp, WriteBatch};

use self::{
    job_libraries::LibraryWrite,
    key_change::{BatchChanges, KeyChange},
};
use crate::limits::{
    JOB_RECORD_BYTES_MAX, LEASE_BYTES_MAX, WORKER_GROWTH_BYTES_MAX, WORKER_RECORD_BYTES_MAX,
};

/// The facts about a batch that its contents do not show.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SpaceClaim {
    /// The class to which its commands or its caller entitle it.
    pub(crate) class: SpaceClass,
    /// Whether it combines unrelated writes. Its contents are then not examined, because a push must
    /// not be accepted along with a pop. The caller submits the writes separately instead.
    pub(crate) is_divisible: bool,
}

impl From<SpaceClass> for SpaceClaim {
    fn from(class: SpaceClass) -> Self {
        Self { class, is_divisible: false }
    }
}

#[derive(Default)]
pub(crate) struct LowSpacePolicy {
    /// The bytes that exceptions have added, less the bytes that removals have freed since.
    used_allowance: AtomicI64,
}

/// The terms on which a batch is accepted because of its contents.
struct SpaceException {
    class: SpaceClass,
    /// The bytes that it takes from the allowance, or returns to it if negative.
    cost: i64,
    allowance: i64,
}

impl LowSpacePolicy {
    /// Writes a batch below the threshold if a rule allows it, and otherwise returns `rejection`.
    pub(crate) async fn write(
        &self,
        store: &dyn Store,
        batch: &Arc<WriteBatch>,
        claim: SpaceClaim,
        mut rejection: StoreError,
    ) -> Result<Outcome, StoreError> {
        if store.status().disk_free_bytes.is_none() {
            return Err(rejection);
        }

        let now = store.time().unwrap_or_default();
        let write = |class| store.write_as(Arc::clone(batch), class);
        match claim.class {
            SpaceClass::Ordinary => {}
            SpaceClass::Removal => {
                // A failed read only means that the allowance is not replenished.
                let changes = BatchChanges::read(store, batch, now).await.ok().flatten();
                self.charge(changes.map_or(0, |changes| changes.growth().min(0)), 0);
                return write(SpaceClass::Removal).await;
            }
            class => match write(class).await {
                Err(error) if is_disk_full(&error) => rejection = error,
                result => return result,
            },
        }

        if claim.is_divisible {
            return Err(rejection);
        }
        let Some(changes) = BatchChanges::read(store, batch, now).await? else {
            // The batch stores nothing, and its conflict lets a transaction run again.
            return write(SpaceClass::Removal).await;
        };
        let exception = SpaceException::find(batch, &changes, now)
            .filter(|exception| self.charge(exception.cost, exception.allowance))
            .ok_or(rejection)?;
        let result = write(exception.class).await;
        if !matches!(result, Ok(Outcome::Applied(_))) {
            self.charge(-exception.cost.max(0), 0);
        }
        result
    }

    /// Restores the full allowance if the store has accepted new data.
    pub(crate) fn record_success(&self, batch: &WriteBatch) {
        if self.used_allowance.load(Ordering::Relaxed) != 0 && !batch.only_deletes() {
            self.used_allowance.store(0, Ordering::Relaxed);
        }
    }

    /// Returns `false` without adding anything if `cost` is positive and the allowance is used up.
    fn charge(&self, cost: i64, allowance: i64) -> bool {
        let add = |used: i64| (cost <= 0 || used < allowance).then(|| (used + cost).max(0));
        self.used_allowance.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
    }
}

impl SpaceException {
    fn find(batch: &WriteBatch, changes: &BatchChanges, now: Timestamp) -> Option<Self> {
        let essential =
            |cost| Self { class: SpaceClass::Essential, cost, allowance: JOB_RECORD_BYTES_MAX };
        let worker =
            |cost| Self { class: SpaceClass::Reserve, cost, allowance: WORKER_RECORD_BYTES_MAX };
        let keys = &changes.keys;
        let growth = changes.growth();
        // Saving one byte of a large value writes all of its other bytes again.
        let shrinking_cost = growth + stored_bytes(batch) + changes.rewritten_bytes.cast_signed();
        let takes_job = keys.iter().any(KeyChange::takes_job);
        let frees_space = shrinking_cost < 0
            || growth < 0 && takes_job && shrinking_cost <= WORKER_GROWTH_BYTES_MAX;
        let library = job_libraries::recognize(batch, keys, now);
        // Pops always succeed, so the writes that keep a popped job must be the last ones to fail.
        if frees_space || library == Some(LibraryWrite::KeepsJob) {
            return Some(essential(growth));
        }

        if keys.is_empty() && changes.rewritten_bytes > LEASE_BYTES_MAX as u64 {
            return Some(worker(changes.rewritten_bytes.cast_signed()));
        }

        let is_small_step = growth <= WORKER_GROWTH_BYTES_MAX
            && (takes_job || keys.iter().all(|change| change.is_lease || change.is_message));
        if is_small_step {
            Some(worker(growth.min(0)))
        } else if growth < 0 {
            Some(worker(shrinking_cost))
        } else {
            library.map(|_| worker(growth))
        }
    }
}

pub(crate) fn is_disk_full(error: &StoreError) -> bool {
    error.rejection_reason() == Some(RejectionReason::DiskFull)
}

/// Returns the size of the values and pages that a batch writes.
fn stored_bytes(batch: &WriteBatch) -> i64 {
    let sizes = batch.items().iter().map(|item| match &item.mutation {
        Mutation::Put { value, .. } | Mutation::Update { value } => value.len() as u64,
        _ => 0,
    });
    sizes.sum::<u64>().cast_signed()
}
