//! The background task that deletes the expired fields of hashes.
//! `collections/field_ttls/` in `kvstore-structures` describes the steps that lead here.
//!
//! This file starts a round every `RECLAIM_INTERVAL_MS`, or less often on a busy store. The round
//! (`round.rs`) lists the due reminders in pages, whose length
//! `pace.rs` chooses. It runs one transaction (`transaction.rs`) for each reminder.
//!
//! In a cluster only the leader runs the task. On PostgreSQL every node does, and the conditions of
//! its transactions make that harmless.

mod pace;
pub(super) mod round;
mod transaction;

use std::{pin::pin, sync::atomic::Ordering, time::Duration};

use kvstore_storage::{ConfirmedTime, job_health};
use kvstore_structures::{FieldDeadline, part_keys::reminder_keys_until, take_passed_deadline};
use kvstore_types::{Consistency, RangeQuery};
use metrics::{Unit, counter, describe_counter, describe_gauge, gauge};
use tokio::time::{Instant, sleep, timeout};

use self::round::{EXPIRED_FIELDS, reclaimed_fields};
use crate::{
    Service,
    limits::{RECLAIM_BUSY_INTERVALS_MAX, RECLAIM_BUSY_WRITES_MIN, RECLAIM_INTERVAL_MS},
};

const JOB: &str = "delete the expired fields of hashes";
const REVIEW_JOB: &str = "schedule the deletion of hash fields after a jump of the clock";
const DELAY: &str = "kvstore_expired_fields_delay_seconds";
const INTERVAL: Duration = Duration::from_millis(RECLAIM_INTERVAL_MS);

/// How far the rounds have come.
struct ReclaimProgress {
    /// The time at which the last successful round began.
    handled: Option<ConfirmedTime>,
    /// The same moment on the monotonic clock. No field has been waiting for longer.
    caught_up_at: Instant,
    last_full_round: Instant,
}

impl ReclaimProgress {
    fn new() -> Self {
        Self { handled: None, caught_up_at: Instant::now(), last_full_round: Instant::now() }
    }

    /// Returns the time since which a round that begins at `now` searches, or `None` for a full
    /// round. A full round has to step over the tombstones of all deleted reminders, but it finds
    /// those that were committed late, or that the clock has moved back over.
    fn begin_round(&mut self, now: ConfirmedTime, full_every: Duration) -> Option<ConfirmedTime> {
        let handled = self.handled?;
        let has_clock_moved_back = now.none_passed_after() < handled.all_passed_until();
        let has_probation_ended = handled.skipped().is_some() && now.skipped().is_none();
        let is_full_round_due = self.last_full_round.elapsed() >= full_every;

        if has_clock_moved_back || has_probation_ended || is_full_round_due {
            self.handled = None;
            self.last_full_round = Instant::now();
        }
        self.handled
    }

    /// Awaits a round, and publishes the delay for as long as the round runs.
    async fn report_delay_during<T>(&self, round: impl Future<Output = T>) -> T {
        let mut round = pin!(round);
        loop {
            match timeout(INTERVAL, &mut round).await {
                Ok(result) => return result,
                Err(_) => self.report_delay(),
            }
        }
    }

    fn report_delay(&self) {
        gauge!(DELAY).set(self.caught_up_at.elapsed().as_secs_f64());
    }
}

impl Service {
    pub(crate) async fn run_field_reclamation(&self) {
        describe_counter!(EXPIRED_FIELDS, "Expired fields of hashes that this node has deleted.");
        describe_gauge!(
            DELAY,
            Unit::Seconds,
            "The longest time for which an expired field of a hash may have been waiting for this \
             node to delete it. Fields that are kept because the clock may be wrong do not count."
        );

        counter!(EXPIRED_FIELDS).increment(0);
        gauge!(DELAY).set(0);

        tokio::join!(self.run_reclaim_rounds(), self.review_each_jump());
    }

    async fn run_reclaim_rounds(&self) {
        let mut progress = ReclaimProgress::new();
        let mut has_found_fields = false;

        loop {
            self.wait_for_next_round(has_found_fields).await;
            if !self.store.may_collect_garbage() {
                job_health::clear(JOB);
                gauge!(DELAY).set(0);
                progress = ReclaimProgress::new();
                continue;
            }

            let started = Instant::now();
            let confirmed = self.store.confirmed_time();
            let since =
                progress.begin_round(confirmed, self.scheduler.views.collections.collect_every);

            let reclaimed_before = reclaimed_fields();
            let result = progress.report_delay_during(self.reclaim_fields(since)).await;
            has_found_fields = reclaimed_fields() > reclaimed_before;

            job_health::record(JOB, &result);
            if result.is_ok() {
                progress.handled = Some(confirmed);
                progress.caught_up_at = started;
            }
            if result.is_ok() && !has_found_fields {
                gauge!(DELAY).set(0);
            } else {
                progress.report_delay();
            }
        }
    }

    /// Reviews the skipped reminders after each jump of the clock. That can take long, so it runs
    /// concurrently with the rounds.
    async fn review_each_jump(&self) {
        let mut reviewed_until = None;
        loop {
            sleep(INTERVAL).await;
            let Some(skipped) = self.store.skipped_time() else {
                job_health::clear(REVIEW_JOB);
                continue;
            };
            if reviewed_until == Some(skipped.until) {
                continue;
            }

            if self.has_no_reminders().await {
                self.jump_without_fields.store(skipped.until.as_micros(), Ordering::Relaxed);
            }

            let result = self.review_skipped_reminders(skipped).await;
            job_health::record(REVIEW_JOB, &result);
            if result.is_ok() {
                reviewed_until = Some(skipped.until);
            }
        }
    }

    /// Returns whether the clock is on probation, and may be keeping expired fields stored.
    #[inline]
    pub(super) fn may_retain_fields(&self) -> bool {
        self.store.skipped_time().is_some_and(|skipped| {
            skipped.until.as_micros() != self.jump_without_fields.load(Ordering::Relaxed)
        })
    }

    /// Returns whether it is certain that no hash has field TTLs.
    async fn has_no_reminders(&self) -> bool {
        let all = reminder_keys_until(FieldDeadline::MILLIS_MAX);
        let query = RangeQuery { limit: 1, ..RangeQuery::of(all) };
        let read = self.store.read_range(&query, Consistency::Linearizable).await;
        read.is_ok_and(|read| read.value.entries.is_empty() && read.value.next.is_none())
    }

    /// Sleeps until the next round. A round lists the reminders, which makes the embedded store
    /// search its recent writes and write them back early. If the last round has found nothing, a
    /// store that is busy with writes therefore gets a longer pause, until a new deadline passes.
    async fn wait_for_next_round(&self, has_found_fields: bool) {
        for _ in 0..RECLAIM_BUSY_INTERVALS_MAX {
            let revision_before = self.store.applied_revision().0;
            sleep(INTERVAL).await;

            let writes = self.store.applied_revision().0.saturating_sub(revision_before);
            let has_deadline_passed = take_passed_deadline(self.store_clock());
            if has_found_fields || has_deadline_passed || writes < RECLAIM_BUSY_WRITES_MIN {
                return;
            }
        }
    }
}
