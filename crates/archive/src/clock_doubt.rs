//! Looks for signs that a time selects the wrong record because the server's clock was wrong.
//!
//! The archive does not know the true time of a write, so a restore can only warn. It compares the
//! times of three clocks:
//!
//! - `position.stamp` is the time of a write on the server's *store clock*.
//! - `taken()` is the time of a snapshot on the server's *system clock*.
//! - `written` is the time of an upload on the object store's clock.
//!
//! A clock that was corrected leaves a jump between two timestamps, which looks like an idle period
//! (`find_jump`). A clock that was set back makes a snapshot older than the writes in it
//! (`find_setback`). A clock that stayed wrong disagrees with the upload times, which looks like an
//! outage of the archive (`find_upload_mismatch`).

use kvstore_types::{Timestamp, limits::CLOCK_DOUBT_SECONDS};

use crate::{
    archive::ArchiveHandle, object::ArchiveObject, restorable_range::format_time,
    selection::RestoreEndRecord,
};

/// Describes why the timestamps around `target` may not be the true times of their writes. `target`
/// is the record that was selected for `requested_time`.
pub(crate) async fn find(
    archive: &ArchiveHandle,
    target: &RestoreEndRecord<'_>,
    requested_time: Timestamp,
) -> Option<String> {
    find_jump(archive, target, requested_time)
        .await
        .or_else(|| find_setback(target))
        .or_else(|| find_upload_mismatch(target))
}

/// Looks for a long period without writes around the requested time.
async fn find_jump(
    archive: &ArchiveHandle,
    target: &RestoreEndRecord<'_>,
    requested_time: Timestamp,
) -> Option<String> {
    let last_write = target.position.stamp;
    // A store that has never been written to has no timestamp.
    let start = if last_write == Timestamp::ZERO { requested_time } else { last_write };
    let end = next_stamp(archive, target).await.unwrap_or(requested_time);

    are_far_apart(start, end).then(|| {
        format!("the archive has no write between {} and {}", format_time(start), format_time(end))
    })
}

/// Looks for a clock that was set back in the snapshots directly before and after the target.
fn find_setback(target: &RestoreEndRecord<'_>) -> Option<String> {
    let record = target.record.number;
    let previous_snapshot =
        target.history.snapshots().rfind(|snapshot| snapshot.last.number <= record);
    let next_snapshot = target.history.snapshots().find(|snapshot| snapshot.last.number > record);

    let mut neighbors = previous_snapshot.into_iter().chain(next_snapshot);
    let snapshot = neighbors.find(|snapshot| shows_setback(snapshot))?;
    Some(format!(
        "the server's system clock was far behind its store clock at {}",
        format_time(snapshot.position.stamp)
    ))
}

/// Compares the server's time for the target's object with the object store's upload time.
fn find_upload_mismatch(target: &RestoreEndRecord<'_>) -> Option<String> {
    let dated = target.object.taken().unwrap_or(target.object.position.stamp);
    are_far_apart(dated, target.object.written).then(|| {
        format!(
            "the data that is dated {} was uploaded at {}",
            format_time(dated),
            format_time(target.object.written)
        )
    })
}

/// Returns whether the system clock is far behind the timestamp of a write.
pub(crate) fn is_set_back(system_time: Timestamp, last_write: Timestamp) -> bool {
    system_time < last_write && are_far_apart(system_time, last_write)
}

/// Returns whether a snapshot was taken long before the last write that it contains.
pub(crate) fn shows_setback(snapshot: &ArchiveObject) -> bool {
    snapshot.taken().is_some_and(|taken| is_set_back(taken, snapshot.position.stamp))
}

/// Returns the timestamp of the first record that the restore leaves out.
async fn next_stamp(archive: &ArchiveHandle, target: &RestoreEndRecord<'_>) -> Option<Timestamp> {
    let next = target.record.number + 1;
    let object = target.history.objects().find(|object| {
        let records = object.first()..=target.history.last_record_in(object).number;
        object.is_log() && records.contains(&next)
    })?;

    // The restore may be avoiding this object because it is corrupt.
    let records = archive.read_log(object).await.ok()?;
    Some(records.iter().find(|record| record.id.number == next)?.position?.stamp)
}

fn are_far_apart(one: Timestamp, other: Timestamp) -> bool {
    one.as_micros().abs_diff(other.as_micros()) > CLOCK_DOUBT_SECONDS * 1_000_000
}
