//! Chooses the [`SpaceClass`] of a write that the store has rejected as new data, and submits it
//! again. The store then decides by the bytes that are free, so no rule here can fill the disk.
//!
//! A class normally follows from what the write is and who sends it. Deletes, pops and trims are
//! removals, and a token with the `reserve` permission may write anything. Any other batch is
//! compared with the stored entries, to find the small writes that help to drain a queue.
//!
//! Such a write is an *exception*. Its *cost* is added to one counter that all exceptions share,
//! and it is accepted only if it costs nothing or the counter is below its *allowance*. Removals
//! lower the counter. The *threshold* is the free space below which ordinary writes are rejected.
//!
//! | Exception | Class | Allowance |
//! |---|---|---|
//! | Frees space, or keeps a popped job | `Essential` | `JOB_RECORD_BYTES_MAX` |
//! | Any other | `Reserve` | `WORKER_RECORD_BYTES_MAX` |
//!
//! The first row has the larger allowance and needs less free space, so its writes fail last. A
//! write *keeps a popped job* if rejecting it would lose a job that a worker has already taken from
//! its queue.

mod job_libraries;
mod key_change;

use std::sync::{
    Arc,
    atomic::{AtomicI64, Ordering},
};

use kvstore_storage::{RejectionReason, SpaceClass, Store, StoreError};
use kvstore_types::{Outcome, Timestamp, WriteBatch};

use self::{
    job_libraries::LibraryWrite,
    key_change::{BatchChanges, KeyChange, written_value},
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
    /// The batch is rejected if its cost is positive and `used_allowance` has reached this value.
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
        let has_local_disk = store.status().disk_free_bytes.is_some();
        if !has_local_disk {
            return Err(rejection);
        }

        let now = store.time().unwrap_or_default();
        if claim.class == SpaceClass::Removal {
            return self.write_removal(store, batch, now).await;
        }

        // The store has already rejected the batch as an ordinary write.
        if claim.class != SpaceClass::Ordinary {
            match store.write_as(Arc::clone(batch), claim.class).await {
                Err(error) if is_disk_full(&error) => rejection = error,
                result => return result,
            }
        }

        if claim.is_divisible {
            return Err(rejection);
        }
        self.write_as_exception(store, batch, now, rejection).await
    }

    /// Restores the full allowance if the store has accepted new data.
    pub(crate) fn record_success(&self, batch: &WriteBatch) {
        if self.used_allowance.load(Ordering::Relaxed) != 0 && !batch.only_deletes() {
            self.used_allowance.store(0, Ordering::Relaxed);
        }
    }

    /// Writes a removal, after crediting the bytes that it frees to the allowance.
    async fn write_removal(
        &self,
        store: &dyn Store,
        batch: &Arc<WriteBatch>,
        now: Timestamp,
    ) -> Result<Outcome, StoreError> {
        // A failed read only means that the allowance is not replenished.
        let changes = BatchChanges::read(store, batch, now).await.ok().flatten();
        let growth = changes.map_or(0, |changes| changes.growth());
        self.refund(-growth);

        store.write_as(Arc::clone(batch), SpaceClass::Removal).await
    }

    /// Writes a batch if its contents qualify for an exception whose allowance is not used up.
    /// Otherwise, returns `rejection`.
    async fn write_as_exception(
        &self,
        store: &dyn Store,
        batch: &Arc<WriteBatch>,
        now: Timestamp,
        rejection: StoreError,
    ) -> Result<Outcome, StoreError> {
        let Some(changes) = BatchChanges::read(store, batch, now).await? else {
            // The batch is certain to fail a condition, so it stores nothing. Submitting it as a
            // removal returns the conflict instead of a full disk, which lets a transaction retry.
            return store.write_as(Arc::clone(batch), SpaceClass::Removal).await;
        };

        let Some(exception) = SpaceException::find(batch, &changes, now) else {
            return Err(rejection);
        };
        let is_charged = self.charge(exception.cost, exception.allowance);
        if !is_charged {
            return Err(rejection);
        }

        let result = store.write_as(Arc::clone(batch), exception.class).await;
        if !matches!(result, Ok(Outcome::Applied(_))) {
            self.refund(exception.cost);
        }
        result
    }

    /// Returns `false` without adding anything if `cost` is positive and the allowance is used up.
    fn charge(&self, cost: i64, allowance: i64) -> bool {
        let update =
            self.used_allowance.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |used| {
                let is_allowed = cost <= 0 || used < allowance;
                is_allowed.then(|| (used + cost).max(0))
            });
        update.is_ok()
    }

    /// Credits `bytes` to the allowance. A negative number has no effect.
    fn refund(&self, bytes: i64) {
        // A cost that is not positive is accepted with any allowance.
        let cost = -bytes.max(0);
        self.charge(cost, i64::MAX);
    }
}

impl SpaceException {
    /// Returns the terms of the first rule that the batch meets, if there is one. The rules are:
    ///
    /// | The batch | Class | Cost |
    /// |---|---|---|
    /// | Frees disk space, is a cheap pop, or keeps a popped job | `Essential` | `growth` |
    /// | Only changes the expiry of more data than a lease has | `Reserve` | The rewritten bytes |
    /// | Is a small pop, lease or published message | `Reserve` | At most 0 |
    /// | Shrinks the data in any other way | `Reserve` | `disk_growth` |
    /// | Records a worker's result, progress or registration | `Reserve` | `growth` |
    ///
    /// A *lease* is a small value that is written conditionally and expires soon, such as a lock.
    fn find(batch: &WriteBatch, changes: &BatchChanges, now: Timestamp) -> Option<Self> {
        let keys = &changes.keys;
        let growth = changes.growth();
        let rewritten_bytes = changes.rewritten_bytes.cast_signed();
        // A batch *takes a job* if it removes a key or an element. Streams do not count, because
        // producers trim them while they add jobs.
        let takes_job = keys.iter().any(KeyChange::takes_job);
        // This recognizes the writes of the workers of known job queue libraries, such as Sidekiq.
        let library = job_libraries::recognize(batch, keys, now);

        // `growth` is the change in logical size. Saving one byte of a large value writes all of
        // its other bytes again, so `disk_growth` adds everything that the batch stores. Shrinking
        // a value from 1,000 to 900 bytes has a `growth` of -100, but a `disk_growth` of 800.
        let disk_growth = growth + stored_bytes(batch) + rewritten_bytes;
        let is_cheap_pop = growth < 0 && takes_job && disk_growth <= WORKER_GROWTH_BYTES_MAX;
        let frees_space = disk_growth < 0 || is_cheap_pop;

        // Pops always succeed, so the writes that keep a popped job must be the last ones to fail.
        if frees_space || library == Some(LibraryWrite::KeepsJob) {
            return Some(Self::essential(growth));
        }

        // A change of an expiry adds no data, but it writes the value again. Only the renewal of a
        // lease is small enough to be free.
        let only_changes_expiries = keys.is_empty();
        if only_changes_expiries && changes.rewritten_bytes > LEASE_BYTES_MAX as u64 {
            return Some(Self::for_worker(rewritten_bytes));
        }

        // These steps are never charged, so they succeed even if the allowance is used up.
        let only_leases_and_messages =
            keys.iter().all(|change| change.is_lease || change.is_message);
        let is_small_step =
            growth <= WORKER_GROWTH_BYTES_MAX && (takes_job || only_leases_and_messages);
        if is_small_step {
            return Some(Self::for_worker(growth.min(0)));
        }

        let shrinks_data = growth < 0;
        if shrinks_data {
            return Some(Self::for_worker(disk_growth));
        }
        if library == Some(LibraryWrite::Record) {
            return Some(Self::for_worker(growth));
        }
        None
    }

    const fn essential(cost: i64) -> Self {
        Self { class: SpaceClass::Essential, cost, allowance: JOB_RECORD_BYTES_MAX }
    }

    const fn for_worker(cost: i64) -> Self {
        Self { class: SpaceClass::Reserve, cost, allowance: WORKER_RECORD_BYTES_MAX }
    }
}

pub(crate) fn is_disk_full(error: &StoreError) -> bool {
    error.rejection_reason() == Some(RejectionReason::DiskFull)
}

/// Returns the size of the values and pages that a batch writes.
fn stored_bytes(batch: &WriteBatch) -> i64 {
    let values = batch.items().iter().filter_map(written_value);
    values.map(|value| value.len() as u64).sum::<u64>().cast_signed()
}
