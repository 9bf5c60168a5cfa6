//! The progress and problems of an archiver session, which its tasks share. `health.rs` and
//! `gauges.rs` report them.
//!
//! A gap is *open* until the uploader has stored its marker, and is then counted in `gaps`. A long
//! task notes `gaps` when it starts, and calls `has_gap_since` before using its result.

mod gauges;
mod health;

use std::time::{Duration, Instant};

use kvstore_storage::RecordId;
use kvstore_types::Timestamp;

pub(super) use self::gauges::describe_metrics;
use crate::{limits::LOSS_REPORT_DURATION, object::ArchiveObject};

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
    /// `None` while the latest state cannot be restored from any snapshot.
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

/// The usable snapshots. A snapshot is usable, or a *base*, if the archived log after it has no
/// gap, so that the latest state can be restored from it.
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
}
