//! One round of the task that reclaims the expired fields of hashes. A *reminder* is a hidden entry
//! that names a hash and a time at which some of its fields may have expired.
//!
//! A round makes *passes* over the due reminders until no hash has expired fields left. In each
//! pass, a hash gets one transaction that removes a limited number of fields, so that it does not
//! delay the others. These transactions only remove data, so they also work on a full disk.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use futures_util::{StreamExt as _, stream};
use kvstore_storage::StoreError;
use kvstore_types::{Consistency, Entry, Key, RangeQuery};
use metrics::counter;

use super::{
    field_deadline::FieldDeadline,
    part_keys::{reminder_key, reminder_keys_until},
    reclaim::{Reclaimed, reclaim},
};
use crate::{
    Caller, Service, ServiceError,
    limits::{RECLAIMED_HASHES_MAX, REMINDERS_PER_PAGE, SMALL_TRANSACTION_STEPS},
};

pub(super) const EXPIRED_FIELDS: &str = "kvstore_expired_fields_total";

static RECLAIMED_FIELDS: AtomicU64 = AtomicU64::new(0);

/// Returns the number of expired fields that this process has reclaimed.
pub fn reclaimed_fields() -> u64 {
    RECLAIMED_FIELDS.load(Ordering::Relaxed)
}

struct Round {
    needs_another_pass: bool,
    /// An error in one hash does not keep the others from being handled, and causes no further pass.
    first_error: Option<ServiceError>,
}

impl Round {
    fn record(&mut self, result: Result<Reclaimed, ServiceError>) {
        match result {
            Ok(reclaimed) => self.needs_another_pass |= reclaimed.is_incomplete,
            Err(error) => {
                self.first_error.get_or_insert(error);
            }
        }
    }
}

impl Service {
    /// Handles the reminders from a time on, until none is due.
    pub(super) async fn reclaim_fields(&self, start_ms: u64) -> Result<(), ServiceError> {
        let mut round = Round { needs_another_pass: true, first_error: None };
        while round.needs_another_pass && self.store.may_collect_garbage() {
            round.needs_another_pass = false;
            self.reclaim_pass(start_ms, &mut round).await?;
        }

        round.first_error.map_or(Ok(()), Err)
    }

    /// Handles each reminder that is due once.
    async fn reclaim_pass(&self, start_ms: u64, round: &mut Round) -> Result<(), ServiceError> {
        // A listing starts after a key, so start in the previous millisecond to include `start_ms`.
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
                round.record(result);
            }

            let has_next_page = page.next.is_some() && page.next > query.after;
            if !has_next_page {
                return Ok(());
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

        // The hash may be *staged*, which means hidden while a client builds it with many appends.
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
            .transact_on_key(caller, key.clone(), SMALL_TRANSACTION_STEPS, move |view| {
                view.mark_as_removal();
                reclaim(view, &key, &reminder.key)
            })
            .await?;

        counter!(EXPIRED_FIELDS).increment(reclaimed.fields);
        RECLAIMED_FIELDS.fetch_add(reclaimed.fields, Ordering::Relaxed);
        Ok(reclaimed)
    }
}
