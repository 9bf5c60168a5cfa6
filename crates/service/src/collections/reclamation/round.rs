//! One round of the task that deletes the expired fields of hashes.
//!
//! A round makes *passes* over the due reminders until no hash has expired fields left. In each
//! pass, a hash gets one transaction that removes a limited number of fields, so that it does not
//! delay the others. These transactions only remove data, so they also work on a full disk.

use std::{
    ops::RangeInclusive,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use futures_util::future::join_all;
use kvstore_storage::{ConfirmedTime, RejectionReason, SkippedTime, StoreError};
use kvstore_structures::{
    Caller, FieldDeadline, ServiceError,
    part_keys::{reminder_key, reminder_keys_until},
};
use kvstore_types::{Consistency, Entry, Key, RangeQuery, Timestamp};
use metrics::counter;
use tokio::task::JoinSet;

use super::{
    pace::ReclaimPace,
    transaction::{ReclaimTransaction, Reclaimed},
};
use crate::{
    Service,
    limits::{
        RECLAIM_MEMORY_BYTES, RECLAIM_OVERLAP_MS, RECLAIMED_FIELDS_MAX,
        RECLAIMED_FIELDS_PER_PAGE_MAX, REMINDERS_PER_TASK, SMALL_TRANSACTION_STEPS,
    },
};

pub(super) const EXPIRED_FIELDS: &str = "kvstore_expired_fields_total";

static RECLAIMED_FIELDS: AtomicU64 = AtomicU64::new(0);

/// Returns the number of expired fields that this process has reclaimed.
pub fn reclaimed_fields() -> u64 {
    RECLAIMED_FIELDS.load(Ordering::Relaxed)
}

impl Service {
    /// Handles the reminders that have become due since an earlier round began, or all due
    /// reminders, until none is left.
    pub(in crate::collections) async fn reclaim_fields(
        &self,
        since: Option<ConfirmedTime>,
    ) -> Result<(), ServiceError> {
        let mut round = ReclaimRound::new(self);
        while round.needs_another_pass && self.store.may_collect_garbage() {
            round.needs_another_pass = false;
            for due_ms in due_times(since, self.store.confirmed_time()) {
                round.handle_range(due_ms).await?;
            }
        }

        round.first_error.map_or(Ok(()), Err)
    }

    /// Handles the reminders in the skipped time once. They are not due, but their hashes can have
    /// fields that expire after the jump, which then get separate reminders.
    pub(super) async fn review_skipped_reminders(
        &self,
        skipped: SkippedTime,
    ) -> Result<(), ServiceError> {
        // A hash that fails here is handled again when its reminder is due.
        let mut round = ReclaimRound { is_in_skipped_time: true, ..ReclaimRound::new(self) };
        round.handle_range(millis(skipped.after) + 1..=millis(skipped.until)).await
    }
}

/// Returns the times of the reminders that are due, in milliseconds.
fn due_times(since: Option<ConfirmedTime>, now: ConfirmedTime) -> Vec<RangeInclusive<u64>> {
    let start_ms = search_start_ms(since.map(ConfirmedTime::all_passed_until));
    let confirmed = start_ms..=millis(now.all_passed_until());
    let mut times = vec![confirmed];

    if let Some(skipped) = now.skipped() {
        let previous_end = since.map(ConfirmedTime::none_passed_after);
        let start_ms = search_start_ms(previous_end).max(millis(skipped.until) + 1);
        times.push(start_ms..=millis(now.none_passed_after()));
    }
    times
}

/// A search overlaps the previous one, because a reminder is committed a little later than it is
/// written.
fn search_start_ms(previous_end: Option<Timestamp>) -> u64 {
    previous_end.map_or(0, |end| millis(end).saturating_sub(RECLAIM_OVERLAP_MS))
}

fn millis(time: Timestamp) -> u64 {
    FieldDeadline::at(time).as_millis()
}

struct ReclaimRound<'a> {
    service: &'a Service,
    pace: ReclaimPace,
    tasks: JoinSet<Vec<Result<Reclaimed, ServiceError>>>,
    is_in_skipped_time: bool,
    needs_another_pass: bool,
    /// An error in one hash does not keep the others from being handled, and causes no further pass.
    first_error: Option<ServiceError>,
}

impl<'a> ReclaimRound<'a> {
    fn new(service: &'a Service) -> Self {
        Self {
            service,
            pace: ReclaimPace::start(),
            tasks: JoinSet::new(),
            is_in_skipped_time: false,
            needs_another_pass: true,
            first_error: None,
        }
    }

    /// Handles each reminder with one of these times once.
    async fn handle_range(&mut self, due_ms: RangeInclusive<u64>) -> Result<(), ServiceError> {
        if due_ms.is_empty() {
            return Ok(());
        }

        // A listing starts after a key, so start at the end of the previous millisecond.
        let mut query = RangeQuery {
            after: due_ms.start().checked_sub(1).map(|before| reminder_key(before, u128::MAX)),
            ..RangeQuery::of(reminder_keys_until(*due_ms.end()))
        };

        loop {
            // Each transaction reads its hash again, so an outdated reminder is harmless.
            query.limit = self.pace.next_page_length(self.service.budget());
            let page = self.service.store.read_range(&query, Consistency::Stale).await?;
            self.start_page(&page.value.entries, query.limit / REMINDERS_PER_TASK).await;

            let has_next_page = page.value.next.is_some() && page.value.next > query.after;
            if !has_next_page {
                self.wait_for_tasks(0).await;
                return Ok(());
            }
            query.after = page.value.next;
        }
    }

    /// Starts the transactions, which run concurrently so that they share commits. One task would
    /// get too little time on a busy node, so the page is divided among several. The next page is
    /// listed while they run.
    async fn start_page(&mut self, reminders: &[Entry], tasks_max: usize) {
        let count = reminders.len().max(1) as u64;
        let fields_max = (RECLAIMED_FIELDS_PER_PAGE_MAX / count).min(RECLAIMED_FIELDS_MAX);

        for reminders in reminders.chunks(REMINDERS_PER_TASK) {
            self.wait_for_tasks(tasks_max - 1).await;

            // If memory is short, the tasks run one at a time.
            let memory_bytes = reminders.len() as u64 * RECLAIM_MEMORY_BYTES;
            let memory = self.service.budget().reserve(memory_bytes);
            if memory.is_none() {
                self.wait_for_tasks(0).await;
            }

            let task = ReclaimTask {
                service: self.service.clone(),
                is_in_skipped_time: self.is_in_skipped_time,
                fields_max,
            };
            let reminders = reminders.to_vec();
            self.tasks.spawn(async move {
                let _memory = memory;
                task.run(reminders).await
            });
        }
    }

    /// Records the results of tasks until at most this many are running.
    async fn wait_for_tasks(&mut self, running_max: usize) {
        while self.tasks.len() > running_max
            && let Some(ended) = self.tasks.join_next().await
        {
            match ended {
                Ok(results) => results.into_iter().for_each(|result| self.record(result)),
                Err(panic) => {
                    self.record(Err(RejectionReason::StoreFailed.caused_by(panic).into()));
                }
            }
        }
    }

    fn record(&mut self, result: Result<Reclaimed, ServiceError>) {
        match result {
            Ok(reclaimed) => self.needs_another_pass |= reclaimed.is_incomplete,
            Err(error) => {
                self.first_error.get_or_insert(error);
            }
        }
    }
}

/// The task that handles some of the reminders of a page.
struct ReclaimTask {
    service: Service,
    is_in_skipped_time: bool,
    fields_max: u64,
}

impl ReclaimTask {
    async fn run(self, reminders: Vec<Entry>) -> Vec<Result<Reclaimed, ServiceError>> {
        let mut reclaims = Vec::with_capacity(reminders.len());
        for reminder in reminders {
            reclaims.push(self.prepare(reminder).await);
        }

        // The hash may be staged, and only a caller with staging can open it then.
        let caller = Arc::new(Caller::root().with_staging());
        let transactions =
            reclaims.into_iter().map(|reclaim| async { self.transact(&caller, reclaim?).await });
        join_all(transactions).await
    }

    async fn prepare(&self, reminder: Entry) -> Result<ReclaimTransaction, ServiceError> {
        let Some(hash_key) = reminder.value.as_ref().and_then(|name| Key::from_bytes(name).ok())
        else {
            let problem = format!("the reminder {:?} is invalid", reminder.key);
            return Err(StoreError::Corrupt(problem).into());
        };

        Ok(ReclaimTransaction {
            may_be_hidden: self.may_be_hidden(&hash_key).await?,
            reminder: reminder.key,
            hash_key,
            is_skipped: self.is_in_skipped_time,
            fields_max: self.fields_max,
        })
    }

    /// Returns whether the key could return if the clock moves back, because it has an expiry. That
    /// only matters during a probation, so the result is `true` without a read at other times.
    async fn may_be_hidden(&self, key: &Key) -> Result<bool, ServiceError> {
        let store = &self.service.store;
        if store.skipped_time().is_none() {
            return Ok(true);
        }

        let stored = store.read_retained(std::slice::from_ref(key)).await?.value;
        Ok(stored.iter().flatten().any(|entry| entry.header.expires_at.is_some()))
    }

    async fn transact(
        &self,
        caller: &Arc<Caller>,
        reclaim: ReclaimTransaction,
    ) -> Result<Reclaimed, ServiceError> {
        let key = reclaim.hash_key.clone();
        let reclaimed = self
            .service
            .transact_on_key(Arc::clone(caller), key, SMALL_TRANSACTION_STEPS, move |view| {
                view.mark_as_removal();
                reclaim.run(view)
            })
            .await?;

        counter!(EXPIRED_FIELDS).increment(reclaimed.fields);
        RECLAIMED_FIELDS.fetch_add(reclaimed.fields, Ordering::Relaxed);
        Ok(reclaimed)
    }
}
