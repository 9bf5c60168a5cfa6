//! Determines which objects are not needed to restore any point in time within the retention
//! period. This module performs no I/O. The archiver calls it after a scan.
//!
//! `policy.rs` decides how much of each history to keep. Histories that have branched share their
//! earlier objects, so an object expires only if no history keeps it.

mod policy;

pub(crate) use self::policy::RetentionContext;
use self::policy::{Keep, RetentionPolicy};
use crate::{
    history::{ArchivedHistory, history_containing},
    object::ArchiveObject,
    object_set::ObjectSet,
};

/// Returns the objects that may be deleted, in deletion order: manifests first, and older objects
/// before newer ones.
///
/// The caller must first verify that the archive has no writes that this server lacks. This
/// function does not protect such writes, and lets their history expire like any other.
pub(crate) fn expired<'a>(
    histories: &[ArchivedHistory<'a>],
    context: &RetentionContext<'_>,
) -> Vec<&'a ArchiveObject> {
    let Some(server_history) = history_containing(histories, context.record) else {
        return Vec::new();
    };
    let policy = RetentionPolicy { server: context, server_history };
    let kept = kept_objects(histories, &policy);

    let mut expired = Vec::new();
    let mut already_listed = ObjectSet::default();
    for object in histories.iter().flat_map(ArchivedHistory::objects) {
        if !kept.contains(object) && !already_listed.contains(object) {
            already_listed.insert(object);
            expired.push(object);
        }
    }

    // `false` sorts before `true`, so the snapshots come first.
    expired.sort_by_key(|object| (!object.is_snapshot(), object.last.number));
    expired
}

/// Returns the objects that at least one history keeps.
fn kept_objects(histories: &[ArchivedHistory<'_>], policy: &RetentionPolicy<'_>) -> ObjectSet {
    let mut parts: Vec<_> = histories
        .iter()
        .map(|history| KeptPart { history, keep: policy.part_to_keep(history) })
        .collect();

    // If history A keeps an old snapshot that it shares with B, then B must keep its log from that
    // snapshot on, or B would appear to have lost records. B then keeps more snapshots, which can
    // affect a third history in the same way, so repeat until no part grows.
    loop {
        let kept: ObjectSet = parts.iter().flat_map(KeptPart::objects).collect();

        let mut has_grown = false;
        for part in &mut parts {
            if let Some(snapshot) = part.earlier_snapshot_in(&kept) {
                part.keep = Keep::FromSnapshotAt(snapshot.last.number);
                has_grown = true;
            }
        }
        if !has_grown {
            return kept;
        }
    }
}

/// The part of one history that is kept.
struct KeptPart<'a> {
    history: &'a ArchivedHistory<'a>,
    keep: Keep,
}

impl<'a> KeptPart<'a> {
    fn objects(&self) -> impl Iterator<Item = &'a ArchiveObject> {
        self.history.objects().filter(|object| self.includes(object))
    }

    fn includes(&self, object: &ArchiveObject) -> bool {
        let last_record = self.history.last_record_in(object).number;
        match self.keep {
            Keep::Everything => true,
            Keep::Nothing => false,
            // The snapshot already contains the record `start`, so only later log is needed.
            Keep::FromSnapshotAt(start) if object.is_log() => last_record > start,
            Keep::FromSnapshotAt(start) => last_record >= start,
        }
    }

    /// Returns the history's oldest snapshot in `kept`, if it is before the start of this part.
    fn earlier_snapshot_in(&self, kept: &ObjectSet) -> Option<&'a ArchiveObject> {
        let Keep::FromSnapshotAt(start) = self.keep else { return None };

        let oldest = self.history.snapshots().find(|snapshot| kept.contains(snapshot))?;
        if oldest.last.number < start { Some(oldest) } else { None }
    }
}
