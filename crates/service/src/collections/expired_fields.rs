//! The task that reclaims the expired fields of hashes.
//!
//! It lists the [reminders](super::reminders) that are due, which are hidden entries that each name
//! a hash and a time. It handles each reminder in an ordinary transaction on its hash. These
//! transactions only remove data, so they also work on a full disk. In a cluster only the leader
//! runs the task. On PostgreSQL every node does, and the transactions' conditions make that
//! harmless.
//! The *head* is the entry under the hash's key. It records the time of the hash's reminder, and no
//! field has an earlier deadline. A *rank* is the position of a field within the hash.
//!
//!
//! A *round* starts every `RECLAIM_INTERVAL_MS` and makes *passes* over the due reminders until no
//! hash has expired fields left. A pass removes at most `RECLAIMED_FIELDS_MAX` fields for each
//! reminder, unless the whole hash has expired. A hash that fails causes no further pass.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::{StreamExt as _, stream};
use kvstore_storage::{StoreError, job_health};
use kvstore_types::{CollectionKind, Consistency, Entry, Key, RangeQuery};
use metrics::{counter, describe_counter};
use tokio::time::{Instant, sleep};

use super::{
    collection::Collection,
    field_deadline::FieldDeadline,
    part_keys::{reminder_key, reminder_keys_until},
    reminder_state::ReminderState,
    reminders::write_reminder,
};
use crate::{
    Caller, Service, ServiceError, TransactionView, ViewError,
    limits::{
        RECLAIM_BUSY_INTERVALS_MAX, RECLAIM_BUSY_WRITES_MIN, RECLAIM_INTERVAL_MS,
        RECLAIM_OVERLAP_MS, RECLAIMED_FIELDS_MAX, RECLAIMED_HASHES_MAX, REMINDERS_PER_PAGE,
    },
};

const JOB: &str = "delete the expired fields of hashes";
const EXPIRED_FIELDS: &str = "kvstore_expired_fields_total";

static RECLAIMED_FIELDS: AtomicU64 = AtomicU64::new(0);

/// Returns the number of expired fields that this process has reclaimed.
pub fn reclaimed_fields() -> u64 {
    RECLAIMED_FIELDS.load(Ordering::Relaxed)
}

/// The work that has been done for one or more reminders.
#[derive(Default)]
struct Reclaimed {
    fields: u64,
    /// Whether expired fields remain.
    is_incomplete: bool,
}

impl Service {
    pub(super) async fn run_field_expiry(&self) {
        describe_counter!(EXPIRED_FIELDS, "Expired fields of hashes that this node has deleted.");
        counter!(EXPIRED_FIELDS).increment(0);

        // `start_ms` is the earliest due time that a round lists. A full round starts at 0, and has
        // to step over the tombstones of all deleted reminders. Most rounds therefore start
        // `RECLAIM_OVERLAP_MS` before the last successful round began. Occasional full rounds find
        // the reminders that were committed late, or that the clock has moved back over.
        let mut start_ms = 0;
        let mut last_full_round = Instant::now();
        let mut has_found_fields = false;

        loop {
            self.wait_for_next_round(has_found_fields).await;
            if !self.store.may_collect_garbage() || !self.store.supports_field_ttls() {
                job_health::clear(JOB);
                start_ms = 0;
                continue;
            }

            let now_ms = FieldDeadline::at(self.store_clock()).as_millis();
            let is_full_round_due = last_full_round.elapsed() >= self.collections.collect_every;
            let has_clock_moved_back = start_ms > now_ms;
            if is_full_round_due || has_clock_moved_back {
                start_ms = 0;
                last_full_round = Instant::now();
            }

            let reclaimed_before = reclaimed_fields();
            let result = self.reclaim_fields(start_ms).await;
            has_found_fields = reclaimed_fields() > reclaimed_before;

            job_health::record(JOB, &result);
            if result.is_ok() {
                start_ms = now_ms.saturating_sub(RECLAIM_OVERLAP_MS);
            }
        }
    }

    /// A listing makes the embedded store search its recent writes and write them back early. If the
    /// last round has found nothing, a store that is busy with writes therefore gets a longer pause.
    async fn wait_for_next_round(&self, has_found_fields: bool) {
        for _ in 0..RECLAIM_BUSY_INTERVALS_MAX {
            let revision_before = self.store.applied_revision().0;
            sleep(Duration::from_millis(RECLAIM_INTERVAL_MS)).await;

            let writes = self.store.applied_revision().0.saturating_sub(revision_before);
            if has_found_fields || writes < RECLAIM_BUSY_WRITES_MIN {
                return;
            }
        }
    }

    /// Handles the reminders from a time on, until none is due. A hash with many expired fields
    /// gets one transaction in each pass, so it does not delay the others.
    pub(super) async fn reclaim_fields(&self, start_ms: u64) -> Result<(), ServiceError> {
        let mut first_error = None;
        let mut is_incomplete = true;

        while is_incomplete && self.store.may_collect_garbage() {
            is_incomplete = self.reclaim_pass(start_ms, &mut first_error).await?;
        }

        first_error.map_or(Ok(()), Err)
    }

    /// Handles each reminder that is due once, and returns whether expired fields remain. An error
    /// in one hash is recorded in `first_error`, and does not keep the others from being handled.
    async fn reclaim_pass(
        &self,
        start_ms: u64,
        first_error: &mut Option<ServiceError>,
    ) -> Result<bool, ServiceError> {
        // A listing starts after a key, so start in the previous millisecond to include `start_ms`.
        let now_ms = FieldDeadline::at(self.store_clock()).as_millis();
        let mut query = RangeQuery {
            after: Some(reminder_key(start_ms.saturating_sub(1), 0)),
            limit: REMINDERS_PER_PAGE,
            ..RangeQuery::of(reminder_keys_until(now_ms))
        };

        let mut is_incomplete = false;
        loop {
            // Each transaction reads its hash again, so an outdated reminder is harmless.
            let page = self.store.read_range(&query, Consistency::Stale).await?.value;
            for result in self.handle_reminders(page.entries).await {
                match result {
                    Ok(reclaimed) => is_incomplete |= reclaimed.is_incomplete,
                    Err(error) => {
                        first_error.get_or_insert(error);
                    }
                }
            }

            let has_next_page = page.next.is_some() && page.next > query.after;
            if !has_next_page {
                return Ok(is_incomplete);
            }
            query.after = page.next;
        }
    }

    /// Runs the transactions concurrently, so that they share commits.
    async fn handle_reminders(
        &self,
        reminders: Vec<Entry>,
    ) -> Vec<Result<Reclaimed, ServiceError>> {
        if reminders.is_empty() {
            return Vec::new();
        }

        let caller = Arc::new(Caller::root().with_staging());
        stream::iter(reminders)
            .map(|reminder| self.handle_reminder(Arc::clone(&caller), reminder))
            .buffer_unordered(RECLAIMED_HASHES_MAX)
            .collect()
            .await
    }

    async fn handle_reminder(
        &self,
        caller: Arc<Caller>,
        reminder: Entry,
    ) -> Result<Reclaimed, ServiceError> {
        let Some(key) = reminder.value.as_ref().and_then(|name| Key::from_bytes(name).ok()) else {
            let problem = format!("the reminder {:?} is invalid", reminder.key);
            return Err(StoreError::Corrupt(problem).into());
        };

        let steps = 1;
        let reclaimed = self
            .transact_on_key(caller, key.clone(), steps, move |view| {
                view.mark_as_removal();
                reclaim(view, &key, &reminder.key)
            })
            .await?;

        counter!(EXPIRED_FIELDS).increment(reclaimed.fields);
        RECLAIMED_FIELDS.fetch_add(reclaimed.fields, Ordering::Relaxed);
        Ok(reclaimed)
    }
}

/// Removes some expired fields of a hash, and replaces its reminder once none remains.
fn reclaim(view: &mut TransactionView, key: &Key, reminder: &Key) -> Result<Reclaimed, ViewError> {
    let mut hash = match Collection::open(view, key.clone(), CollectionKind::Hash) {
        Ok(hash) if hash.uses_field_ttls() => hash,
        Ok(_) | Err(ViewError::WrongType) => {
            // The key has been deleted or replaced, or the hash no longer uses field TTLs.
            delete_reminder(view, reminder)?;
            return Ok(Reclaimed::default());
        }
        Err(error) => return Err(error),
    };

    // If every field has expired, deleting the head leaves the rest to the garbage collector.
    let expired = hash.ranks_to_reclaim(view)?;
    let expired_count = expired.end - expired.start;
    if expired_count == hash.len() {
        delete_reminder(view, reminder)?;
        view.delete(key)?;
        return Ok(Reclaimed { fields: expired_count, is_incomplete: false });
    }

    let fields = expired_count.min(RECLAIMED_FIELDS_MAX);
    let is_incomplete = fields < expired_count;
    if fields > 0 {
        hash.edit(view, expired.start..expired.start + fields, None)?;
    }
    if is_incomplete {
        // The reminder stays, so the next pass finds the hash again. `save` could add a second
        // reminder.
        hash.write_head(view)?;
        return Ok(Reclaimed { fields, is_incomplete });
    }

    delete_reminder(view, reminder)?;
    schedule_next_reminder(view, hash)?;
    Ok(Reclaimed { fields, is_incomplete })
}

fn delete_reminder(view: &mut TransactionView, reminder: &Key) -> Result<(), ViewError> {
    view.write_part(reminder, None, None)
}

/// Saves a hash that has no expired fields, and gives it the reminder that it needs from now on.
fn schedule_next_reminder(
    view: &mut TransactionView,
    mut hash: Collection,
) -> Result<(), ViewError> {
    let Some(earliest) = hash.earliest_deadline(view)? else {
        // Saving the hash now returns it to the form that it had without field TTLs.
        hash.head.reminder = ReminderState::Missing;
        hash.is_changed = true;
        return hash.save(view);
    };

    // `pending` returns the reminder time in the head if that time is far enough in the future.
    // Commands rely on that time, and write no reminder for later deadlines. A reminder must
    // therefore exist for that time, even if no field expires then.
    let next = hash.head.reminder.pending(view.now()).unwrap_or(earliest);
    write_reminder(view, &hash.key, next)?;
    hash.save(view)
}
