//! Finds the last record of one history at or before a point in time.
//!
//! The name of a log object gives only its lowest position and the position of its last record. If
//! the point in time is between the two, the search needs the positions of all its records, and
//! fails with `Unread` until it has them.

use std::collections::HashMap;

use kvstore_storage::{Position, RecordId};

use super::outcome::{RestoreEndRecord, SelectionError};
use crate::{history::ArchivedHistory, object::ArchiveObject, point_in_time::PointInTime};

/// The positions of all records in each downloaded log object, by path.
pub(crate) type LogObjectPositions = HashMap<String, Vec<Position>>;

/// Returns the last record of a history at or before a point in time.
pub(super) fn last_at<'a>(
    history: &'a ArchivedHistory<'a>,
    at: PointInTime,
    positions: &LogObjectPositions,
) -> Result<Option<RestoreEndRecord<'a>>, SelectionError<'a>> {
    // Objects may overlap, so the search cannot stop at the first object with a match.
    let mut latest: Option<RestoreEndRecord<'a>> = None;
    for object in history.objects().rev() {
        let has_later_records = is_later(history.last_record_in(object), latest);
        if has_later_records
            && at.includes(object.lowest())
            && let Some(candidate) = last_in_object_at(history, object, at, positions)?
            && is_later(candidate.record, latest)
        {
            latest = Some(candidate);
        }
    }
    Ok(latest)
}

fn is_later(record: RecordId, latest: Option<RestoreEndRecord<'_>>) -> bool {
    latest.is_none_or(|latest| record.number > latest.record.number)
}

/// Returns the last record of an object that belongs to `history` and is at or before `at`.
fn last_in_object_at<'a>(
    history: &'a ArchivedHistory<'a>,
    object: &'a ArchiveObject,
    at: PointInTime,
    positions: &LogObjectPositions,
) -> Result<Option<RestoreEndRecord<'a>>, SelectionError<'a>> {
    // A history can branch off in the middle of an object, so `last` may precede `object.last`. If
    // the object's own last record qualifies, the name of the object is enough to select it.
    let last = history.last_record_in(object);
    if last == object.last && at.includes(object.position) {
        return Ok(Some(RestoreEndRecord::end_of(history, object)));
    }

    let positions = positions.get(&object.to_string()).ok_or(SelectionError::Unread(object))?;
    // The object's records have consecutive numbers, and their IDs differ only in that number.
    let records = (object.first()..=last.number).zip(positions.iter().copied());
    let found = records.filter(|(_, position)| at.includes(*position)).last();

    Ok(found.map(|(number, position)| RestoreEndRecord {
        history,
        object,
        record: RecordId { number, ..last },
        position,
    }))
}
