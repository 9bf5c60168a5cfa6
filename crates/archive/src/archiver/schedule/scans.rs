//! Runs the periodic scans, which list the whole archive and delete expired objects. They are more
//! frequent while something fails, because the object store may be full and a scan may free space.

use std::{sync::Arc, time::Duration};

use kvstore_storage::job_health;
use kvstore_types::Timestamp;

use crate::{
    archiver::{
        assess::{RetentionMode, rescan},
        context::ArchiverContext,
        jobs,
    },
    error::ArchiveError,
    limits::{SCAN_INTERVAL_MAX, SCAN_RETRY_WAIT_MIN},
    time::has_elapsed,
};

pub(super) struct PeriodicScans {
    /// When the last scan began.
    last_scan: Timestamp,
    has_last_scan_failed: bool,
    /// The interval between scans while something is failing.
    retry_wait: Duration,
}

impl PeriodicScans {
    pub(super) const fn new(last_scan: Timestamp) -> Self {
        Self { last_scan, has_last_scan_failed: false, retry_wait: SCAN_RETRY_WAIT_MIN }
    }

    /// Postpones the next scan, because the caller has run one at `time`.
    pub(super) const fn record_scan(&mut self, time: Timestamp) {
        self.last_scan = time;
    }

    pub(super) async fn run_if_due(
        &mut self,
        context: &ArchiverContext,
        store: &Arc<str>,
        snapshots_fail: bool,
    ) {
        let now = context.options.clock.now();
        let is_failing =
            self.has_last_scan_failed || snapshots_fail || upload_or_deletion_fails(context);
        let interval = if is_failing { self.retry_wait } else { SCAN_INTERVAL_MAX };
        if context.finish.is_cancelled() || !self.is_due(context, interval, now) {
            return;
        }

        let scanned = rescan(context, store, RetentionMode::Run).await;
        self.has_last_scan_failed = scanned.is_err();
        if let Err(error) = scanned {
            report_failure(context, &error);
        }

        self.retry_wait = if is_failing {
            (self.retry_wait * 2).min(SCAN_INTERVAL_MAX)
        } else {
            SCAN_RETRY_WAIT_MIN
        };
        self.last_scan = now;
    }

    fn is_due(&self, context: &ArchiverContext, interval: Duration, now: Timestamp) -> bool {
        // Retention distrusts the clock for a while after startup, so scan as soon as that ends.
        let has_clock_become_trusted =
            context.is_clock_trusted_at(now) && !context.is_clock_trusted_at(self.last_scan);
        has_clock_become_trusted || has_elapsed(interval, self.last_scan, now)
    }
}

fn upload_or_deletion_fails(context: &ArchiverContext) -> bool {
    let status = context.status.lock();
    status.log_problem.is_some() || status.retention_problem.is_some()
}

fn report_failure(context: &ArchiverContext, error: &ArchiveError) {
    let status = context.status.lock();
    // Uploads and verifications already report an outage, and notice its end sooner.
    if status.log_problem.is_none() && status.verification_problem.is_none() {
        job_health::record_failure(jobs::SCAN, error);
    }
}
