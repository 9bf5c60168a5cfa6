//! The task that reclaims the expired fields of hashes.
//!
//! It lists the [reminders](super::reminders) that are due, and handles each in an ordinary
//! transaction on its hash. Those only remove data, so they also work on a full disk. In a cluster
//! only the leader runs the task. On PostgreSQL every node does, and the transactions' conditions
//! make that harmless.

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
    reminders::write_reminder,
};
use crate::{
    Caller, Service, ServiceError, TransactionView, ViewError,
    limits::{
        RECLAIM_INTERVAL_MS, RECLAIM_OVERLAP_MS, RECLAIMED_FIELDS_MAX, RECLAIMED_HASHES_MAX,
        REMINDERS_PER_PAGE,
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

        // A listing from the first reminder on would step over the tombstones of all earlier ones.
        // Most rounds therefore start shortly before the end of the last complete round. The others
        // find the reminders that were committed late, or that the clock has moved back over.
        let mut start_ms = 0;
        let mut last_full_round = Instant::now();

        loop {
            sleep(Duration::from_millis(RECLAIM_INTERVAL_MS)).await;
            if !self.store.may_collect_garbage() || !self.store.supports_field_ttls() {
                job_health::clear(JOB);
                start_ms = 0;
                continue;
            }

            let now_ms = FieldDeadline::at(self.store_clock()).as_millis();
            if last_full_round.elapsed() >= self.collections.collect_every || start_ms > now_ms {
                start_ms = 0;
                last_full_round = Instant::now();
            }

            let result = self.reclaim_fields(start_ms).await;
            job_health::record(JOB, &result);
            if result.is_ok() {
                start_ms = now_ms.saturating_sub(RECLAIM_OVERLAP_MS);
            }
        }
    }

    /// Handles the reminders from a time on, until none is due. A hash with many expired fields
    /// gets one transaction in each pass, so it does not delay the others.
    pub(super) async fn reclaim_fields(&self, start_ms: u64) -> Result<(), ServiceError> {
        let mut first_error = None;
        let mut is_incomplete = true;

        while is_incomplete && self.store.may_collect_garbage() {
            is_incomplete = false;
            let now_ms = FieldDeadline::at(self.store_clock()).as_millis();
            let mut query = RangeQuery {
                after: Some(reminder_key(start_ms.saturating_sub(1), 0)),
                limit: REMINDERS_PER_PAGE,
                ..RangeQuery::of(reminder_keys_until(now_ms))
            };

            loop {
                // Each transaction reads its hash again, so an outdated reminder is harmless.
                let page = self.store.read_range(&query, Consistency::Stale).await?.value;
                for result in self.handle_reminders(page.entries).await {
                    match result {
                        Ok(reclaimed) => is_incomplete |= reclaimed.is_incomplete,
                        Err(error) => first_error = first_error.or(Some(error)),
                    }
                }

                if page.next.is_none() || page.next <= query.after {
                    break;
                }
                query.after = page.next;
            }
        }

        first_error.map_or(Ok(()), Err)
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

        let reclaimed = self
            .transact_on_key(caller, key.clone(), 1, move |view| {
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
            view.write_part(reminder, None, None)?;
            return Ok(Reclaimed::default());
        }
        Err(error) => return Err(error),
    };

    // If every field has expired, deleting the head leaves the rest to the garbage collector.
    let expired = hash.expired_ranks(view)?;
    let mut fields = expired.end - expired.start;
    if fields == hash.len() {
        view.write_part(reminder, None, None)?;
        view.delete(key)?;
        return Ok(Reclaimed { fields, is_incomplete: false });
    }

    let is_incomplete = fields > RECLAIMED_FIELDS_MAX;
    fields = fields.min(RECLAIMED_FIELDS_MAX);
    if fields > 0 {
        hash.edit(view, expired.start..expired.start + fields, None)?;
    }
    if is_incomplete {
        // The hash keeps this reminder, and gets no other one until the next pass has finished.
        hash.write_head(view)?;
        return Ok(Reclaimed { fields, is_incomplete });
    }

    view.write_part(reminder, None, None)?;
    schedule_next_reminder(view, hash)?;
    Ok(Reclaimed { fields, is_incomplete })
}

/// Saves a hash that has no expired fields, and gives it the reminder that it needs from now on.
fn schedule_next_reminder(
    view: &mut TransactionView,
    mut hash: Collection,
) -> Result<(), ViewError> {
    // Commands rely on a reminder at the time that the head names, even if no field needs one now.
    let next = match hash.head.reminder.pending(view.now()) {
        Some(promised) => Some(promised),
        None => hash.earliest_deadline(view)?,
    };

    match next {
        Some(deadline) => {
            write_reminder(view, &hash.key, deadline)?;
        }
        // Saving the hash returns it to the form that it had without field TTLs.
        None => hash.is_changed = true,
    }
    hash.save(view)
}
