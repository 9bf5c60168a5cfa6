//! The `backup` and `archive` fields of a health response.

use kvstore_service::{ArchiveHealth, BackupHealth};
use serde::Serialize;

use crate::views::json_documents::format_timestamp;

/// The state of scheduled backups.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct Backup {
    /// The start time of the last successful backup, or null if there is none.
    #[cfg_attr(test, schema(example = "2026-11-22T21:00:00.000000Z"))]
    last: Option<String>,
    /// The age of the last successful backup in seconds.
    age_seconds: Option<u64>,
    /// Whether the last backup attempt failed. The server log contains the reason.
    failed: bool,
}

impl Backup {
    pub(super) fn new(health: BackupHealth) -> Self {
        Self {
            last: health.last.map(format_timestamp),
            age_seconds: health.age.map(|age| age.as_secs()),
            failed: health.has_failed,
        }
    }
}

/// The state of the continuous archive.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct Archive {
    /// How far the archive lags behind the store, in seconds and rounded up. It is 0 if all writes
    /// are archived.
    behind_seconds: u64,
    /// The store can be restored to any point since this time. Null until the first snapshot is
    /// complete.
    #[cfg_attr(test, schema(example = "2026-11-22T21:00:00.000000Z"))]
    restorable_since: Option<String>,
    /// When the newest usable snapshot was taken, or null if there is none.
    #[cfg_attr(test, schema(example = "2026-11-29T21:00:00.000000Z"))]
    last_snapshot_at: Option<String>,
    /// Whether a snapshot that an operator requested is still in progress.
    snapshot_requested: bool,
    /// A description of the archive's problems and how to fix them, or null if there are none.
    problem: Option<String>,
    /// A stable name for each current problem: `upload`, `slow`, `snapshot`, `no_snapshot`,
    /// `retention`, `verification`, `objects_lost` or `missing_writes`.
    problem_kinds: Vec<&'static str>,
}

impl Archive {
    pub(super) fn new(health: ArchiveHealth) -> Self {
        let mut behind_seconds = health.lag.as_secs();
        if health.lag.subsec_nanos() > 0 {
            behind_seconds += 1;
        }

        Self {
            behind_seconds,
            restorable_since: health.restorable_since.map(format_timestamp),
            last_snapshot_at: health.last_snapshot_at.map(format_timestamp),
            snapshot_requested: health.snapshot_requested,
            problem: health.problem,
            problem_kinds: health.problem_kinds,
        }
    }
}
