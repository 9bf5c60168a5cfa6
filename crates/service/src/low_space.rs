//! Decides which writes may continue after the store has started to reject new data.
//!
//! The store itself then accepts only deletes. However, a pop rewrites pages, and the workers of a
//! job queue also store locks and results. A rejected batch is therefore compared with the stored
//! entries, and submitted again if it helps to remove data.

mod key_change;
mod returned_jobs;

use std::sync::atomic::{AtomicI64, Ordering};

use kvstore_storage::{Store, StoreError};
use kvstore_types::{CollectionKind, Consistency, Timestamp, WriteBatch};

use self::key_change::{Comparison, KeyChange};
use crate::{
    collections::is_part,
    limits::{
        JOB_RECORD_BYTES_MAX, LEASE_BYTES_MAX, WORKER_FREE_BYTES_MIN, WORKER_GROWTH_BYTES_MAX,
        WORKER_RECORD_BYTES_MAX,
    },
};

#[derive(Default)]
pub(crate) struct LowSpacePolicy {
    /// The bytes that worker records have added, less the bytes that removals have freed since.
    record_bytes: AtomicI64,
}

impl LowSpacePolicy {
    /// Returns whether a batch that the store rejected may use the space below the floor.
    pub(crate) async fn admits(
        &self,
        store: &dyn Store,
        batch: &WriteBatch,
        now: Timestamp,
    ) -> Result<bool, StoreError> {
        let Some(free_bytes) = store.status().disk_free_bytes else { return Ok(false) };
        let (mut changes, mut consistency) = (Vec::new(), Consistency::Linearizable);
        let mut rewritten_bytes = 0;
        // The head of a collection accounts for its parts.
        for item in batch.items().iter().filter(|item| !is_part(item.key.as_str())) {
            match KeyChange::read(store, item, consistency, now).await? {
                Comparison::Changed(change) => changes.push(change),
                Comparison::Rewritten(bytes) => rewritten_bytes += bytes,
                Comparison::Unchanged => {}
                // The batch will fail its condition, which lets a transaction run again.
                Comparison::Outdated => return Ok(true),
            }
            consistency = Consistency::Stale;
        }
        let growth: i64 = changes.iter().map(KeyChange::growth).sum();
        if growth < 0 {
            return Ok(self.add_record_bytes(growth, 0));
        }
        // Pops always succeed, so the writes that keep a popped job must be the last ones to fail.
        if is_needed_by_celery(&changes)
            || changes.iter().all(|change| change.after.kind.is_some())
                && returned_jobs::puts_job_back(batch, now)
        {
            return Ok(self.add_record_bytes(growth, JOB_RECORD_BYTES_MAX));
        }
        if free_bytes < WORKER_FREE_BYTES_MIN {
            return Ok(false);
        }
        if changes.is_empty() && rewritten_bytes > LEASE_BYTES_MAX as u64 {
            return Ok(
                self.add_record_bytes(rewritten_bytes.cast_signed(), WORKER_RECORD_BYTES_MAX)
            );
        }
        let is_small_step = growth <= WORKER_GROWTH_BYTES_MAX
            && (changes.iter().any(KeyChange::takes_job)
                || changes.iter().all(|change| change.is_lease || change.is_message));
        Ok(is_small_step
            || (is_worker_record(&changes) || is_progress_report(batch, &changes))
                && self.add_record_bytes(growth, WORKER_RECORD_BYTES_MAX))
    }

    /// Restores the full allowance if the store has accepted new data.
    pub(crate) fn record_success(&self, batch: &WriteBatch) {
        if self.record_bytes.load(Ordering::Relaxed) != 0 && !batch.frees_space() {
            self.record_bytes.store(0, Ordering::Relaxed);
        }
    }

    /// Returns `false` without adding anything if `growth` is positive and `limit` has been reached.
    fn add_record_bytes(&self, growth: i64, limit: i64) -> bool {
        let add = |bytes: i64| (growth <= 0 || bytes < limit).then(|| (bytes + growth).max(0));
        self.record_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
    }
}

/// Returns whether a Celery worker would exit without these changes. It registers itself when it
/// starts, and it records each job after popping it.
fn is_needed_by_celery(changes: &[KeyChange]) -> bool {
    let mut keys = changes.iter().map(|change| change.key.as_str());
    keys.any(|key| key.ends_with("unacked_index") || key.contains("_kombu.binding."))
}

/// Returns whether the changes look like something that a worker stores apart from taking a job.
fn is_worker_record(changes: &[KeyChange]) -> bool {
    let all = |test: fn(&KeyChange) -> bool| changes.iter().all(test);
    let is_sorted_set = |change: &KeyChange| change.after.kind == Some(CollectionKind::SortedSet);
    let is_job_in_progress = matches!(changes, [a, b]
        if is_sorted_set(a) && b.after.is_hash || a.after.is_hash && is_sorted_set(b));
    // BullMQ takes a lease in the same script that registers its active jobs.
    let is_registration = all(|change| change.after.is_small_set || change.is_lease);
    let is_published_result =
        all(|change| change.expires) && changes.iter().any(|change| change.is_message);
    is_job_in_progress || is_registration || is_published_result
}

/// Returns whether a BullMQ job adds a line to its log, or reports its progress. A report adds an
/// event, and it updates the job's hash unless the progress is the same as before.
fn is_progress_report(batch: &WriteBatch, changes: &[KeyChange]) -> bool {
    let is_appended = |change: &KeyChange| match change.after.kind {
        Some(CollectionKind::Stream) => change.key.as_str().ends_with(":events"),
        Some(CollectionKind::List) => change.key.as_str().ends_with(":logs"),
        _ => false,
    };
    let uses_job = batch.items().iter().filter(|item| !is_part(item.key.as_str())).count() > 1;
    uses_job
        && changes.iter().any(is_appended)
        && changes
            .iter()
            .all(|change| is_appended(change) || change.after.is_hash && change.before.length > 0)
}
