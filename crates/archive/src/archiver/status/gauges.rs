//! Publishes the archiver's health as metrics.

use kvstore_storage::ArchiveHealth;
use metrics::{describe_counter, describe_gauge, gauge};

use super::{ArchiverStatus, health::ProblemKind};
use crate::archive::REQUESTS_METRIC;

const BEHIND_SECONDS: &str = "kvstore_archive_behind_seconds";
const BEHIND_BYTES: &str = "kvstore_archive_behind_bytes";
const PROBLEM: &str = "kvstore_archive_problem";
const LAST_SNAPSHOT: &str = "kvstore_archive_last_snapshot_timestamp_seconds";

impl ArchiverStatus {
    #[expect(
        clippy::cast_precision_loss,
        reason = "gauges are floating point, and byte and second counts below 2^53 are exact"
    )]
    pub(crate) fn publish_metrics(&self, health: Option<&ArchiveHealth>, written_bytes: u64) {
        for kind in ProblemKind::ALL.map(ProblemKind::name) {
            let has_problem = health.is_some_and(|health| health.problem_kinds.contains(&kind));
            gauge!(PROBLEM, "kind" => kind).set(u8::from(has_problem));
        }

        let behind = health.map(|health| health.lag).unwrap_or_default();
        let behind_bytes =
            if behind.is_zero() { 0 } else { written_bytes.saturating_sub(self.archived_bytes) };
        gauge!(BEHIND_SECONDS).set(behind.as_secs_f64());
        gauge!(BEHIND_BYTES).set(behind_bytes as f64);

        if let Some(taken) = self.base.as_ref().and_then(|base| base.newest.taken()) {
            gauge!(LAST_SNAPSHOT).set(taken.whole_seconds() as f64);
        }
    }
}

pub(crate) fn describe_metrics() {
    describe_gauge!(
        BEHIND_SECONDS,
        "Time since the archive was last up to date. The archive is up to date when a restore from \
         it would recover every write. The value grows while writes are waiting to be uploaded or \
         the archive has no usable snapshot. It is 0 while the archive is up to date, and always 0 \
         on cluster followers."
    );
    describe_gauge!(
        BEHIND_BYTES,
        "Bytes of log that have not been archived yet. Log written before the server started is \
         not counted."
    );
    describe_gauge!(
        LAST_SNAPSHOT,
        "Unix time of the newest archive snapshot, or 0 if there is none."
    );
    describe_gauge!(
        PROBLEM,
        "1 while the archive has the problem named by the `kind` label. The `archive.problem` \
         field of the health response describes the problem."
    );
    describe_counter!(
        REQUESTS_METRIC,
        "Operations on the archive's storage. The `operation` label is `put`, `get`, `list` or \
         `delete`. A listing or deletion that needs several requests counts once."
    );

    for name in [BEHIND_SECONDS, BEHIND_BYTES, LAST_SNAPSHOT] {
        gauge!(name).set(0);
    }
    for kind in ProblemKind::ALL.map(ProblemKind::name) {
        gauge!(PROBLEM, "kind" => kind).set(0);
    }
}
