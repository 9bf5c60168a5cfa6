//! Tracks the progress of an archiver session and derives the health status and metrics from it.
//!
//! A write can be restored if the archive has a *base* snapshot and all of the log from that
//! snapshot up to the write. The reported *lag* is therefore the longer of two durations:
//!
//! - The time since `caught_up_at`, if there is a *backlog* of records to upload.
//! - The time since `no_base_since`, if there is no base snapshot. This is the case before the
//!   first snapshot, and after a *gap*, which is a range of records that could not be archived.
//!
//! A gap is *open* until the uploader has stored a marker object for it, and is then counted in
//! `gaps`. A long task notes `gaps` when it starts, and calls `has_gap_since` before using its
//! result.

use std::time::{Duration, Instant};

use kvstore_storage::{ArchiveHealth, RecordId};
use kvstore_types::Timestamp;
use metrics::{describe_counter, describe_gauge, gauge};

use crate::{
    archive::REQUESTS_METRIC,
    limits::{LAG_MAX, LOSS_REPORT_DURATION},
    object::ArchiveObject,
};

const BEHIND_SECONDS: &str = "kvstore_archive_behind_seconds";
const BEHIND_BYTES: &str = "kvstore_archive_behind_bytes";
const PROBLEM: &str = "kvstore_archive_problem";
const LAST_SNAPSHOT: &str = "kvstore_archive_last_snapshot_timestamp_seconds";

/// A health report with a lag of zero means that all writes can be restored. Any other state
/// reports at least this lag, even if the clock has not advanced yet.
const NONZERO_LAG_MIN: Duration = Duration::from_nanos(1);
const SLOW_MESSAGE: &str =
    "uploads are falling behind because the object store is slow or not responding";
const OBJECTS_DELETED_MESSAGE: &str = "objects that a restore needs were deleted from the \
    archive, so earlier points in time may be lost. A new snapshot replaces them. Remove the \
    lifecycle rule or job that deleted them. If the archive is a directory, check that it is \
    mounted";

#[derive(Clone, Copy)]
enum ProblemKind {
    Upload,
    Snapshot,
    Verification,
    Slow,
    NoSnapshot,
    ObjectsLost,
    MissingWrites,
    Retention,
}

impl ProblemKind {
    /// All kinds, in the order in which the health response lists them.
    const ALL: [Self; 8] = [
        Self::Upload,
        Self::Snapshot,
        Self::Verification,
        Self::Slow,
        Self::NoSnapshot,
        Self::ObjectsLost,
        Self::MissingWrites,
        Self::Retention,
    ];

    /// Returns the name of the kind in the health response and the metric.
    const fn name(self) -> &'static str {
        match self {
            Self::Upload => "upload",
            Self::Snapshot => "snapshot",
            Self::Verification => "verification",
            Self::Slow => "slow",
            Self::NoSnapshot => "no_snapshot",
            Self::ObjectsLost => "objects_lost",
            Self::MissingWrites => "missing_writes",
            Self::Retention => "retention",
        }
    }
}

#[derive(Default)]
pub(super) struct ArchiverStatus {
    /// The start time of the session, or `None` between sessions.
    started: Option<Instant>,
    /// All log written before this time has been archived.
    pub(super) caught_up_at: Option<Instant>,
    /// The last archived record, or `None` until the archive has been listed.
    pub(super) archived: Option<RecordId>,
    /// How many of the bytes appended since the log was opened have been archived.
    pub(super) archived_bytes: u64,
    /// The base snapshots, which are the snapshots from which the latest state can be restored.
    pub(super) base: Option<BaseSnapshots>,
    /// The time since which writes cannot be restored because there is no base snapshot.
    pub(super) no_base_since: Option<Instant>,
    /// The size of the log since the last snapshot.
    pub(super) log_bytes: u64,
    /// The number of gap markers written in this session.
    pub(super) gaps: u64,
    /// Whether a gap was detected but its marker has not been written yet.
    pub(super) has_open_gap: bool,
    /// The number of the record up to which the log must be archived before the pending snapshot
    /// can be published.
    pub(super) awaited_record: u64,
    pub(super) log_problem: Option<String>,
    pub(super) snapshot_problem: Option<String>,
    pub(super) verification_problem: Option<String>,
    pub(super) retention_problem: Option<String>,
    /// Describes an object that the last scan found missing.
    pub(super) loss: Option<String>,
    /// Describes archived writes that this store lacks.
    pub(super) missing_writes: Option<String>,
    /// The last time that the archive's marker or newest snapshot was found to be missing.
    deletion_found: Option<Instant>,
    /// The number of snapshots that operators have requested. `satisfied_requests` counts the
    /// requests for which a snapshot has since been completed.
    pub(super) snapshot_requests: u64,
    pub(super) satisfied_requests: u64,
    /// The last record of each abandoned history. Every new manifest repeats this list, so that it
    /// survives the deletion of older manifests.
    pub(super) abandoned: Vec<RecordId>,
    /// The retention period in the newest manifest.
    pub(super) recorded_retention_period: Option<Duration>,
}

/// The snapshots after which the archived log has no gap.
#[derive(Clone)]
pub(super) struct BaseSnapshots {
    pub(super) newest: ArchiveObject,
    /// The total size of the newest snapshot's files.
    pub(super) bytes: u64,
    /// The timestamp of the oldest snapshot.
    pub(super) since: Timestamp,
}

impl ArchiverStatus {
    pub(super) fn for_new_session() -> Self {
        Self {
            started: Some(Instant::now()),
            caught_up_at: Some(Instant::now()),
            ..Self::default()
        }
    }

    pub(super) fn set_base(&mut self, base: Option<BaseSnapshots>) {
        if base.is_some() {
            self.no_base_since = None;
        } else if self.no_base_since.is_none() {
            self.no_base_since = self.caught_up_at;
        }
        self.base = base;
    }

    /// Returns whether a gap has occurred since the session had written `gaps` gap markers.
    pub(super) const fn has_gap_since(&self, gaps: u64) -> bool {
        self.gaps != gaps || self.has_open_gap
    }

    pub(super) const fn is_snapshot_requested(&self) -> bool {
        self.snapshot_requests > self.satisfied_requests
    }

    pub(super) fn report_deletion(&mut self) {
        if !self.is_deletion_recent() {
            tracing::error!(
                "objects that a restore needs were deleted from the archive; a new snapshot will \
                 replace them"
            );
        }
        self.deletion_found = Some(Instant::now());
    }

    fn is_deletion_recent(&self) -> bool {
        self.deletion_found.is_some_and(|found| found.elapsed() < LOSS_REPORT_DURATION)
    }

    /// Returns the health status, or `None` between sessions. `end` is the number of the store's
    /// last record.
    pub(super) fn health(&self, end: u64, interval: Duration) -> Option<ArchiveHealth> {
        let started = self.started?;
        let caught_up_at = self.caught_up_at?;

        let has_backlog = self.archived.is_none_or(|archived| archived.number < end);
        let backlog_age = has_backlog.then(|| caught_up_at.elapsed());

        // A backlog can be older than this session, but only the time within this session shows
        // that uploads are slow. If uploads fail, their error is reported instead.
        let is_overdue =
            backlog_age.is_some_and(|age| age.min(started.elapsed()) > interval + LAG_MAX);
        let is_slow = is_overdue && self.log_problem.is_none();

        let mut problem_kinds = Vec::new();
        let mut descriptions = Vec::new();
        for kind in ProblemKind::ALL {
            let Some(description) = self.problem(kind, is_slow) else { continue };
            problem_kinds.push(kind.name());
            if !descriptions.contains(&description) {
                descriptions.push(description);
            }
        }

        Some(ArchiveHealth {
            lag: self.lag(backlog_age),
            restorable_since: self.base.as_ref().map(|base| base.since),
            last_snapshot_at: self.base.as_ref().and_then(|base| base.newest.taken()),
            snapshot_requested: self.is_snapshot_requested(),
            problem: (!descriptions.is_empty()).then(|| descriptions.join("; ")),
            problem_kinds,
        })
    }

    /// Returns for how long some writes have not been restorable, either because they are waiting
    /// to be uploaded or because there is no base snapshot.
    fn lag(&self, backlog_age: Option<Duration>) -> Duration {
        let time_without_base = self.no_base_since.map(|since| since.elapsed());
        if backlog_age.is_none() && time_without_base.is_none() {
            return Duration::ZERO;
        }

        let longest = backlog_age.unwrap_or_default().max(time_without_base.unwrap_or_default());
        longest.max(NONZERO_LAG_MIN)
    }

    /// Describes the current problem of this kind, if there is one.
    fn problem(&self, kind: ProblemKind, is_slow: bool) -> Option<&str> {
        match kind {
            ProblemKind::Upload => self.log_problem.as_deref(),
            ProblemKind::Snapshot => self.snapshot_problem.as_deref(),
            ProblemKind::Verification => self.verification_problem.as_deref(),
            ProblemKind::Slow => is_slow.then_some(SLOW_MESSAGE),
            ProblemKind::NoSnapshot => self.no_snapshot_problem(),
            ProblemKind::ObjectsLost => self.objects_lost_problem(),
            ProblemKind::MissingWrites => self.missing_writes.as_deref(),
            ProblemKind::Retention => self.retention_problem.as_deref(),
        }
    }

    fn no_snapshot_problem(&self) -> Option<&'static str> {
        if self.base.is_some() {
            None
        } else if self.archived.is_none() {
            Some("the archive has not been listed yet")
        } else if self.has_open_gap || self.gaps > 0 {
            Some(
                "the archive has a gap, so later writes cannot be restored until a new snapshot \
                 is complete",
            )
        } else {
            Some("nothing can be restored until the first snapshot is complete")
        }
    }

    fn objects_lost_problem(&self) -> Option<&str> {
        if self.is_deletion_recent() { Some(OBJECTS_DELETED_MESSAGE) } else { self.loss.as_deref() }
    }

    #[expect(
        clippy::cast_precision_loss,
        reason = "gauges are floating point, and byte and second counts below 2^53 are exact"
    )]
    pub(super) fn publish_metrics(&self, health: Option<&ArchiveHealth>, written_bytes: u64) {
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

pub(super) fn describe_metrics() {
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
