//! Determines which objects are not needed to restore any point in time within the retention
//! period. This module performs no I/O.
//!
//! For each history that was in use during the retention period, retention keeps the newest
//! snapshot from before the period and everything after that snapshot. It also keeps at least two
//! snapshots of each such history. An object only counts as old if both the object store's clock
//! and kvstore's clock show it to be old, because either clock may have been wrong.
//!
//! For example, with a period of 7 days and snapshots that are 10, 8, 5 and 1 days old, the *base*
//! is the snapshot that is 8 days old. A restore to 7 days ago starts from the base, so only the
//! oldest snapshot and the log up to the base expire.
//!
//! A *history* is one timeline of revisions. Histories that have branched share their earlier
//! objects, so an object expires only if no history needs it.

use std::{collections::HashSet, ptr, time::Duration};

use kvstore_storage::RecordId;
use kvstore_types::Timestamp;

use crate::{
    history::{ArchivedHistory, history_containing, minus},
    limits::{DAY, SNAPSHOTS_KEPT_MIN},
    object::ArchiveObject,
};

/// As the first record to keep, these values keep all of a history or none of it.
const KEEP_ALL: u64 = 0;
const KEEP_NONE: u64 = u64::MAX;

/// The state of the server that runs retention.
pub(crate) struct RetentionContext<'a> {
    /// The server's last archived record.
    pub(crate) record: RecordId,
    /// The server's store and the stores that it was restored from. Histories of other stores are
    /// never deleted, unless they branch off the server's history.
    pub(crate) stores: &'a [String],
    pub(crate) now: Timestamp,
    pub(crate) keep: Duration,
    /// Returns whether a snapshot's manifest and files all exist.
    pub(crate) is_intact: &'a dyn Fn(&ArchiveObject) -> bool,
}

/// Returns the objects that may be deleted, in deletion order: manifests first, and older objects
/// before newer ones.
///
/// The caller must first verify that the archive has no writes that this server lacks. This
/// function does not protect such writes, and lets their history expire like any other.
pub(crate) fn expired<'a>(
    histories: &[ArchivedHistory<'a>],
    context: &RetentionContext<'_>,
) -> Vec<&'a ArchiveObject> {
    let Some(own_history) = history_containing(histories, context.record) else {
        return Vec::new();
    };

    let kept_from =
        histories.iter().map(|history| first_kept_record(history, own_history, context)).collect();
    let kept = kept_objects(histories, kept_from);

    // Histories share objects, so remember each object to list it only once. The kept objects count
    // as seen from the start, so they are never listed.
    let mut seen = kept;
    let mut expired = Vec::new();
    for object in histories.iter().flat_map(ArchivedHistory::objects) {
        let is_new = seen.insert(ptr::from_ref(object));
        if is_new {
            expired.push(object);
        }
    }

    // `false` sorts before `true`, so the snapshots come first.
    expired.sort_by_key(|object| (!object.is_snapshot(), object.last.number));
    expired
}

/// Returns the first record that `history` itself needs. `own_history` is the server's history.
fn first_kept_record(
    history: &ArchivedHistory<'_>,
    own_history: &ArchivedHistory<'_>,
    context: &RetentionContext<'_>,
) -> u64 {
    let is_ours = history.is_related_to(own_history)
        || context.stores.iter().any(|store| **store == *history.end.store);
    if !is_ours {
        return KEEP_ALL;
    }

    // The last upload does not show when a history stopped being used, because an idle server
    // uploads nothing. Assume that the history was in use at least until this server's history
    // diverged from it.
    let served_until = history.written.max(own_history.diverged_at(history));

    // A whole history is kept for at least a day, even if the retention period is shorter.
    let history_cutoff = Cutoff::new(own_history, context.now, context.keep.max(DAY));
    let is_in_use = history.contains(context.record);
    if !is_in_use && history_cutoff.is_after(served_until, history.last_activity) {
        return KEEP_NONE;
    }

    // The base is the oldest snapshot to keep. It counts toward the minimum itself, so the other
    // snapshots of that minimum must be newer.
    let newer_snapshots_min = SNAPSHOTS_KEPT_MIN - 1;
    let cutoff = Cutoff::new(own_history, context.now, context.keep);
    let newest_first = history.snapshots().rev().filter(|snapshot| (context.is_intact)(snapshot));
    let base = newest_first
        .skip(newer_snapshots_min)
        .find(|snapshot| cutoff.is_after(snapshot.written, snapshot.position.stamp));
    base.map_or(KEEP_ALL, |base| base.last.number)
}

/// The time before which an object is old, on each of the two clocks.
struct Cutoff {
    object_store_time: Timestamp,
    kvstore_time: Timestamp,
}

impl Cutoff {
    /// On the object store's clock, the last upload to `own_history` stands for the present.
    fn new(own_history: &ArchivedHistory<'_>, now: Timestamp, age: Duration) -> Self {
        Self { object_store_time: minus(own_history.written, age), kvstore_time: minus(now, age) }
    }

    /// Returns whether both times are before the cutoff, which means that they count as old.
    fn is_after(&self, object_store_time: Timestamp, kvstore_time: Timestamp) -> bool {
        object_store_time < self.object_store_time && kvstore_time < self.kvstore_time
    }
}

/// Returns the objects to keep. `kept_from` holds the first record that each history needs.
///
/// Histories can share a snapshot. If one history keeps a shared snapshot, the other unexpired
/// histories must keep their log from that snapshot on, or they would appear to have lost records.
/// Keeping more can affect further histories, so this repeats until nothing changes. The loop ends
/// because each change lowers a value of `kept_from` to an older snapshot.
fn kept_objects(
    histories: &[ArchivedHistory<'_>],
    mut kept_from: Vec<u64>,
) -> HashSet<*const ArchiveObject> {
    loop {
        let needed = histories.iter().zip(&kept_from).flat_map(|(history, from)| {
            history.objects().filter(|object| is_needed(history, object, *from))
        });
        let kept: HashSet<_> = needed.map(ptr::from_ref).collect();

        let mut has_changed = false;
        for (history, from) in histories.iter().zip(&mut kept_from) {
            if *from == KEEP_NONE {
                continue;
            }

            let oldest =
                history.snapshots().find(|snapshot| kept.contains(&ptr::from_ref(*snapshot)));
            if let Some(oldest) = oldest
                && oldest.last.number < *from
            {
                *from = oldest.last.number;
                has_changed = true;
            }
        }

        if !has_changed {
            return kept;
        }
    }
}

/// Returns whether a restore that starts from the snapshot at record `from` needs an object. That
/// snapshot already contains the record, so a log object that ends with the record is not needed.
fn is_needed(history: &ArchivedHistory<'_>, object: &ArchiveObject, from: u64) -> bool {
    let last = history.last_record_in(object).number;
    if object.is_log() { last > from } else { last >= from }
}
