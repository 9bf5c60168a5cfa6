//! Finds the [`ArchiveCursor`] by comparing a listing of the archive with the local log. `resume.rs`
//! calls this at the start of a session.
//!
//! A store's *resume points* are the saved upload progress, the last record at startup, and the
//! record from which it was restored.

use std::{cmp::Reverse, collections::BTreeMap};

use kvstore_storage::{ArchiveSource, EngineError, Position, RecordId};

use super::{
    context::check_log_continues_from,
    location::{belongs_to, store_and_origin_names},
};
use crate::{error::ArchiveError, object::ArchiveObject};

/// The last archived record, after which the upload continues, and the store position after it.
#[derive(Clone, Copy)]
pub(super) struct ArchiveCursor {
    pub(super) record: RecordId,
    pub(super) position: Position,
}

impl ArchiveCursor {
    pub(super) const fn after(object: &ArchiveObject) -> Self {
        Self { record: object.last, position: object.position }
    }
}

/// Returns the record after which uploading resumes. This is the first of the following that
/// exists:
///
/// 1. The last record that is in both the archive and the local log.
/// 2. The last record that this store archived earlier. The local log no longer continues from that
///    record, so the uploader will write a gap marker after it.
/// 3. The end of the local log, if this store has not archived any record.
pub(super) fn find_cursor(
    objects: &[ArchiveObject],
    store: &str,
    source: &dyn ArchiveSource,
) -> Result<ArchiveCursor, ArchiveError> {
    let (record, position) = source.last_applied();
    let log_end = ArchiveCursor { record, position };

    let incarnation_ends = incarnation_ends(objects, &store_and_origin_names(store, source));

    let mut candidates: Vec<_> =
        incarnation_ends.iter().copied().map(ArchiveCursor::after).collect();
    candidates.extend(resume_point_cursors(objects, source));
    candidates.sort_by_key(|cursor| Reverse(cursor.record.number));

    for cursor in candidates {
        match check_log_continues_from(source, cursor.record) {
            Ok(()) => return Ok(cursor),
            Err(EngineError::Purged | EngineError::Corrupt(_)) => {}
            Err(error) => return Err(ArchiveError::local(error)),
        }
    }

    // The local log continues from none of the candidates, so choose the record after which the gap
    // starts.
    let before_gap = last_object_before_gap(objects, &incarnation_ends, source, log_end.record);
    Ok(before_gap.map_or(log_end, ArchiveCursor::after))
}

/// Returns the last object of each incarnation (one run of a log writer) of the stores in `names`.
fn incarnation_ends<'a>(objects: &'a [ArchiveObject], names: &[String]) -> Vec<&'a ArchiveObject> {
    let mut ends: BTreeMap<u64, &ArchiveObject> = BTreeMap::new();
    for object in objects.iter().filter(|object| belongs_to(object, names)) {
        let latest = ends.entry(object.last.incarnation).or_insert(object);
        if object.last.number > latest.last.number {
            *latest = object;
        }
    }

    ends.into_values().collect()
}

/// Returns a cursor for each of the store's resume points that the archive contains. A resume point
/// is only a record ID, but a cursor also needs a position. This uses the position in the name of
/// the object that contains the resume point.
///
/// That position belongs to the object's last record, so it is approximate for a resume point in
/// the middle of the object. In a cluster, such a record may have no position at all, but a
/// cluster's resume point is always the last record of an object.
fn resume_point_cursors(
    objects: &[ArchiveObject],
    source: &dyn ArchiveSource,
) -> impl Iterator<Item = ArchiveCursor> {
    source.resume_points().into_iter().filter_map(move |record| {
        let covering = objects.iter().filter(|object| object.covers(record));
        let object = covering.min_by_key(|object| object.last.number)?;
        Some(ArchiveCursor { record, position: object.position })
    })
}

/// Returns the most recently uploaded object that this store contains and that ends before
/// `log_end`.
///
/// Objects of an origin store only qualify up to the restore point. For example, if this store was
/// restored at record 100 and its origin wrote on until record 120, a gap marker after record 120
/// would wrongly imply that this store contains records 101 to 120.
fn last_object_before_gap<'a>(
    objects: &'a [ArchiveObject],
    incarnation_ends: &[&'a ArchiveObject],
    source: &dyn ArchiveSource,
    log_end: RecordId,
) -> Option<&'a ArchiveObject> {
    // `inherited_until` gives the restore point for an origin store, and `None` if none is known,
    // as for this store's own name.
    let own_ends = incarnation_ends
        .iter()
        .copied()
        .filter(|object| source.inherited_until(&object.store).is_none());
    let inherited = objects.iter().filter(|object| {
        source.inherited_until(&object.store).is_some_and(|last| object.last.number <= last)
    });

    own_ends
        .chain(inherited)
        .filter(|object| object.last.number < log_end.number)
        .max_by_key(|object| (object.written, object.last.number))
}
