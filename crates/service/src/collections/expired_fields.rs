//! The task that reclaims the expired fields of hashes. A *reminder* is a hidden entry that names a
//! hash and a time at which some of its fields may have expired.
//!
//! A *round* (`reclaim_round.rs`) starts every `RECLAIM_INTERVAL_MS` and handles the due reminders.
//! In a cluster only the leader runs the task. On PostgreSQL every node does, and the conditions of
//! its transactions make that harmless.

use std::time::Duration;

use kvstore_storage::job_health;
use metrics::{counter, describe_counter};
use tokio::time::{Instant, sleep};

use super::{
    field_deadline::FieldDeadline,
    reclaim_round::{EXPIRED_FIELDS, reclaimed_fields},
};
use crate::{
    Service,
    limits::{
        RECLAIM_BUSY_INTERVALS_MAX, RECLAIM_BUSY_WRITES_MIN, RECLAIM_INTERVAL_MS,
        RECLAIM_OVERLAP_MS,
    },
};

const JOB: &str = "delete the expired fields of hashes";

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

    /// Sleeps until the next round. A round lists the reminders, which makes the embedded store
    /// search its recent writes and write them back early. If the last round has found nothing, a
    /// store that is busy with writes therefore gets a longer pause.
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
}
