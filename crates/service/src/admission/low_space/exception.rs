//! The rules by which a nearly full disk accepts a batch as an exception, because the batch helps
//! to drain a job queue.
//!
//! An exception's *cost* is added to one counter that all exceptions share. It is accepted only if
//! it costs nothing or the counter is below its allowance. An `Essential` exception has the
//! larger allowance and needs less free space, so it fails last. A write *keeps a popped job* if
//! rejecting it would lose a job that a worker has already taken from its queue.

use kvstore_storage::SpaceClass;
use kvstore_types::{Timestamp, WriteBatch};

use super::{
    batch_changes::BatchChanges,
    job_libraries::{self, LibraryWrite},
    key_change::{KeyChange, written_value},
};
use crate::limits::{
    JOB_RECORD_BYTES_MAX, LEASE_BYTES_MAX, WORKER_GROWTH_BYTES_MAX, WORKER_RECORD_BYTES_MAX,
};

/// The terms on which a batch is accepted because of its contents.
pub(super) struct SpaceException {
    pub(super) class: SpaceClass,
    /// The bytes that it takes from the allowance, or returns to it if negative.
    pub(super) cost: i64,
    /// The batch is rejected if its cost is positive and the shared counter has reached this value.
    pub(super) allowance: i64,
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
    pub(super) fn find(batch: &WriteBatch, changes: &BatchChanges, now: Timestamp) -> Option<Self> {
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
        // lease is small enough to be free. `keys` omits the keys that only get a new expiry.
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

/// Returns the size of the values and pages that a batch writes.
fn stored_bytes(batch: &WriteBatch) -> i64 {
    let values = batch.items().iter().filter_map(written_value);
    values.map(|value| value.len() as u64).sum::<u64>().cast_signed()
}
