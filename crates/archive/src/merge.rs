//! Keeps a running server's listing of the archive small by merging consecutive log objects.
//!
//! A week of log can consist of 600,000 objects, but health and retention only need to know which
//! ranges of records exist. A *merged* object describes such a range and cannot be downloaded, so
//! restores and checks use the full listing. This module performs no I/O.

use crate::{
    limits::{OBJECTS_PER_MERGE_MAX, UNMERGED_OBJECTS_MAX},
    object::{ArchiveObject, ObjectKind},
};

/// Appends `next` to a listing. If the listing is large, this first merges the previous two
/// entries, provided that they and `next` are consecutive log objects of one incarnation. The last
/// object of an incarnation is thus never merged, so callers can still use its path.
pub(crate) fn push_merging(objects: &mut Vec<ArchiveObject>, next: ArchiveObject) {
    if objects.len() > UNMERGED_OBJECTS_MAX
        && let [.., merged, last] = objects.as_mut_slice()
        && merged.count < OBJECTS_PER_MERGE_MAX
        && follows(last, merged)
        && follows(&next, last)
    {
        absorb(merged, last);
        *last = next;
    } else {
        objects.push(next);
    }
}

/// Extends `merged` by the log object that directly follows it.
fn absorb(merged: &mut ArchiveObject, later: &ArchiveObject) {
    if let ObjectKind::Log { lowest, .. } = &mut merged.kind {
        lowest.stamp = lowest.stamp.min(later.lowest().stamp);
    }

    merged.last = later.last;
    merged.position = later.position;
    merged.written = merged.written.max(later.written);
    merged.bytes += later.bytes;
    merged.count += 1;
}

/// Returns whether both are log objects of one incarnation (one run of a log writer), with no
/// records between them.
fn follows(later: &ArchiveObject, earlier: &ArchiveObject) -> bool {
    later.is_log()
        && earlier.is_log()
        && later.before() == Some(earlier.last)
        && later.last.incarnation == earlier.last.incarnation
}
