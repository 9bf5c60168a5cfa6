//! Derives the health report from the archiver's status.
//!
//! A write can be restored if the archive has a [base snapshot](super::BaseSnapshots) and all of
//! the log from that snapshot up to the write. The reported *lag* is therefore the longer of two
//! durations:
//!
//! - The time since `caught_up_at`, if there is a backlog of records to upload.
//! - The time since `no_base_since`, if there is no base snapshot. This is the case before the
//!   first snapshot, and after a gap.

use std::time::Duration;

use kvstore_storage::ArchiveHealth;

use super::ArchiverStatus;
use crate::limits::LAG_MAX;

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
pub(super) enum ProblemKind {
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
    pub(super) const ALL: [Self; 8] = [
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
    pub(super) const fn name(self) -> &'static str {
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

impl ArchiverStatus {
    /// Returns the health status, or `None` between sessions. `end` is the number of the store's
    /// last record.
    pub(crate) fn health(&self, end: u64, interval: Duration) -> Option<ArchiveHealth> {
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
}
