//! Retention: which objects no moment in the window needs. Pure.
//!
//! Kept are, of each history that was served in the window, the newest snapshot from before it and all that follows, and two snapshots at least.
//! Something is old only by the clock of the storage and by that of the store: either may have been wrong.

use std::{collections::HashSet, ptr, time::Duration};

use kvstore_storage::RecordId;
use kvstore_types::Timestamp;

use crate::{
    history::{History, minus},
    limits::{DAY, SNAPSHOTS_KEPT_MIN},
    object::ArchiveObject,
};

/// The server that deletes.
pub(crate) struct RetentionContext<'a> {
    /// Its last archived record.
    pub(crate) record: RecordId,
    /// Its store, and those that it was made from. Histories of other stores are left alone, unless they branch off its own.
    pub(crate) stores: &'a [String],
    pub(crate) now: Timestamp,
    pub(crate) keep: Duration,
    /// Whether a snapshot has its list and its files.
    pub(crate) is_intact: &'a dyn Fn(&ArchiveObject) -> bool,
}

/// The objects that may be deleted, in the order in which to do that: lists first, the oldest first. The caller must have verified
/// that the archive has no writes that this server lacks, because all other histories expire with the window.
pub(crate) fn expired<'a>(
    histories: &[History<'a>],
    context: &RetentionContext<'_>,
) -> Vec<&'a ArchiveObject> {
    let Some(own) = histories.iter().find(|history| history.contains(context.record)) else {
        return Vec::new();
    };
    let is_old =
        |written, time, age| written < minus(own.written, age) && time < minus(context.now, age);
    // Of each history, the record from which on it is kept.
    let mut kept_from: Vec<u64> = histories
        .iter()
        .map(|history| {
            let is_ours = history.is_related_to(own)
                || context.stores.iter().any(|store| **store == *history.end.store);
            // A quiet history was served until this one began.
            let served_until = history.written.max(own.diverged_at(history));
            if !is_ours {
                0
            } else if !history.contains(context.record)
                && is_old(served_until, history.time, context.keep.max(DAY))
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
        // A snapshot that stays for one history must not be followed by a hole in another.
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
        .flat_map(History::objects)
        .filter(|object| seen.insert(ptr::from_ref(*object)))
        .collect();
    expired.sort_by_key(|object| (!object.is_snapshot(), object.last.number));
    expired
}

fn is_needed(history: &History<'_>, object: &ArchiveObject, from: u64) -> bool {
    let last = history.last_of(object).number;
    if object.is_log() { last > from } else { last >= from }
}
