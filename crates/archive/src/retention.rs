//! Determines which objects are not needed to restore any point in time within the retention
//! period. This module performs no I/O.
//!
//! For each history that was in use during the retention period, retention keeps the newest
//! snapshot from before the period and everything after that snapshot. It also keeps at least two
//! snapshots of each such history. An object only counts as old if both the object store's clock
//! and kvstore's clock show it to be old, because either clock may have been wrong.

use std::{collections::HashSet, ptr, time::Duration};

use kvstore_storage::RecordId;
use kvstore_types::Timestamp;

use crate::{
    history::{ArchivedHistory, minus},
    limits::{DAY, SNAPSHOTS_KEPT_MIN},
    object::ArchiveObject,
};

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
    let Some(own) = histories.iter().find(|history| history.contains(context.record)) else {
        return Vec::new();
    };
    let is_old =
        |written, time, age| written < minus(own.written, age) && time < minus(context.now, age);
    // For each history, the first record to keep.
    let mut kept_from: Vec<u64> = histories
        .iter()
        .map(|history| {
            let is_ours = history.is_related_to(own)
                || context.stores.iter().any(|store| **store == *history.end.store);
            // The last upload does not show when a history stopped being used, because an idle
            // server uploads nothing. Assume that the history was in use at least until this
            // server's history diverged from it.
            let served_until = history.written.max(own.diverged_at(history));
            if !is_ours {
                0
            } else if !history.contains(context.record)
                && is_old(served_until, history.last_activity, context.keep.max(DAY))
            {
                u64::MAX
            } else {
                let mut bases = history
                    .snapshots()
                    .rev()
                    .filter(|snapshot| (context.is_intact)(snapshot))
                    .skip(SNAPSHOTS_KEPT_MIN - 1);
                bases
                    .find(|base| is_old(base.written, base.position.stamp, context.keep))
                    .map_or(0, |base| base.last.number)
            }
        })
        .collect();
    let kept = loop {
        let kept = histories.iter().zip(&kept_from).flat_map(|(history, from)| {
            history.objects().filter(|object| is_needed(history, object, *from))
        });
        let kept: HashSet<_> = kept.map(ptr::from_ref).collect();
        // Histories can share a snapshot. If one history keeps a shared snapshot, the other
        // unexpired histories must keep their log from that snapshot on, or they would appear to
        // have lost records. Keeping more can affect further histories, so repeat until nothing
        // changes.
        let before = kept_from.clone();
        for (history, from) in
            histories.iter().zip(&mut kept_from).filter(|(_, from)| **from < u64::MAX)
        {
            let oldest =
                history.snapshots().find(|snapshot| kept.contains(&ptr::from_ref(*snapshot)));
            *from = oldest.map_or(*from, |oldest| oldest.last.number.min(*from));
        }
        if before == kept_from {
            break kept;
        }
    };
    let mut seen = kept;
    let mut expired: Vec<_> = histories
        .iter()
        .flat_map(ArchivedHistory::objects)
        .filter(|object| seen.insert(ptr::from_ref(*object)))
        .collect();
    expired.sort_by_key(|object| (!object.is_snapshot(), object.last.number));
    expired
}

fn is_needed(history: &ArchivedHistory<'_>, object: &ArchiveObject, from: u64) -> bool {
    let last = history.last_record_in(object).number;
    if object.is_log() { last > from } else { last >= from }
}
