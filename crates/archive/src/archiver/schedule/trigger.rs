//! Decides whether the archive needs a new snapshot. `status.base` describes the [usable
//! snapshots](crate::archiver::status::BaseSnapshots), and is `None` without any.

use std::sync::Arc;

use kvstore_types::Timestamp;

use crate::{
    archiver::context::ArchiverContext,
    clock_doubt::{is_set_back, shows_setback},
    limits::{DAY, SNAPSHOT_LOG_BYTES_MAX, SNAPSHOT_LOG_BYTES_MIN, SNAPSHOT_LOG_FACTOR},
    object::ArchiveObject,
    time::has_elapsed,
};

/// Why a snapshot is due.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SnapshotTrigger {
    NoUsableSnapshot,
    /// An operator has asked for a snapshot.
    Requested,
    /// The newest snapshot belongs to the store that this store was restored from.
    Inherited,
    Outdated,
    /// The log since the newest snapshot has reached `SNAPSHOT_LOG_BYTES_MAX`.
    MaximumLog,
    /// That log is large compared with the data. This is the least urgent reason.
    LargeLog,
}

/// Returns the reason for which a snapshot is due, if there is one.
pub(super) fn snapshot_trigger(
    context: &ArchiverContext,
    store: &Arc<str>,
) -> Option<SnapshotTrigger> {
    let (last_record, position) = context.source.last_applied();
    let now = context.options.clock.wall();
    let status = context.status.lock();

    let Some(base) = &status.base else {
        // A snapshot would fail while the uploader is still writing the marker for a gap.
        if status.has_open_gap {
            return None;
        }
        // Nothing can be restored, so take a snapshot even during shutdown.
        return Some(SnapshotTrigger::NoUsableSnapshot);
    };
    if context.finish.is_cancelled() {
        return None;
    }

    let has_new_records = last_record.number > base.newest.last.number;
    let large_log_bytes =
        base.bytes.saturating_mul(SNAPSHOT_LOG_FACTOR).max(SNAPSHOT_LOG_BYTES_MIN);

    if status.is_snapshot_requested() {
        Some(SnapshotTrigger::Requested)
    } else if base.newest.store != *store {
        Some(SnapshotTrigger::Inherited)
    } else if has_new_records && is_outdated(&base.newest, now, position.stamp) {
        Some(SnapshotTrigger::Outdated)
    } else if status.log_bytes >= SNAPSHOT_LOG_BYTES_MAX {
        Some(SnapshotTrigger::MaximumLog)
    } else if status.log_bytes >= large_log_bytes {
        Some(SnapshotTrigger::LargeLog)
    } else {
        None
    }
}

fn is_outdated(snapshot: &ArchiveObject, now: Timestamp, last_write: Timestamp) -> bool {
    let is_old = snapshot.taken().is_some_and(|taken| is_old_snapshot(taken, now));

    // Only a snapshot records the system clock. If that clock has been set back, a later restore
    // can therefore warn about it only if a snapshot is taken now.
    let has_unrecorded_setback = is_set_back(now, last_write) && !shows_setback(snapshot);
    is_old || has_unrecorded_setback
}

/// Returns whether a snapshot is at least a day old. A snapshot whose timestamp is at least a day
/// in the future was taken with a wrong clock, so it counts as old too.
fn is_old_snapshot(taken: Timestamp, now: Timestamp) -> bool {
    has_elapsed(DAY, taken, now) || has_elapsed(DAY, now, taken)
}
