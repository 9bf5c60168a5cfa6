//! Decides how much of one history retention keeps. A history is one timeline of revisions.
//!
//! A history that was in use during the retention period keeps its newest snapshot from before the
//! period, and everything after that snapshot. It always keeps at least two snapshots.
//!
//! For example, with a period of 7 days and snapshots that are 10, 8, 5 and 1 days old, a restore
//! to 7 days ago starts from the snapshot that is 8 days old. Only the objects before it expire.

use std::time::Duration;

use kvstore_storage::RecordId;
use kvstore_types::Timestamp;

use crate::{
    history::ArchivedHistory,
    limits::{DAY, SNAPSHOTS_KEPT_MIN},
    object::ArchiveObject,
    time::minus,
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

/// The part of a history to keep.
#[derive(Clone, Copy)]
pub(super) enum Keep {
    Everything,
    /// The snapshot at this record number, and everything after it.
    FromSnapshotAt(u64),
    Nothing,
}

pub(super) struct RetentionPolicy<'a> {
    pub(super) server: &'a RetentionContext<'a>,
    /// The history that the server is writing.
    pub(super) server_history: &'a ArchivedHistory<'a>,
}

impl RetentionPolicy<'_> {
    pub(super) fn part_to_keep(&self, history: &ArchivedHistory<'_>) -> Keep {
        if !self.is_responsible_for(history) {
            return Keep::Everything;
        }
        if self.has_expired_entirely(history) {
            return Keep::Nothing;
        }

        match self.oldest_needed_snapshot(history) {
            Some(snapshot) => Keep::FromSnapshotAt(snapshot.last.number),
            None => Keep::Everything,
        }
    }

    fn is_responsible_for(&self, history: &ArchivedHistory<'_>) -> bool {
        history.is_related_to(self.server_history)
            || self.server.stores.iter().any(|store| **store == *history.end.store)
    }

    /// Returns whether the history fell out of use before the retention period.
    fn has_expired_entirely(&self, history: &ArchivedHistory<'_>) -> bool {
        let is_in_use = history.contains(self.server.record);
        if is_in_use {
            return false;
        }

        // An idle server uploads nothing, so a history may have been in use after its last upload.
        // Assume that it was in use at least until this server's history diverged from it.
        let diverged_at = self.server_history.diverged_at(history);
        let last_use = EventTime {
            object_store_clock: history.written.max(diverged_at),
            kvstore_clock: history.last_activity,
        };

        // A history is kept for at least a day, even if the retention period is shorter.
        self.is_older_than(last_use, self.server.keep.max(DAY))
    }

    /// Returns the newest snapshot from before the retention period that leaves at least
    /// `SNAPSHOTS_KEPT_MIN` intact snapshots, including itself.
    fn oldest_needed_snapshot<'h>(
        &self,
        history: &ArchivedHistory<'h>,
    ) -> Option<&'h ArchiveObject> {
        let intact = history.snapshots().filter(|snapshot| (self.server.is_intact)(snapshot));

        for (snapshots_kept, snapshot) in (1..).zip(intact.rev()) {
            let created = EventTime {
                object_store_clock: snapshot.written,
                kvstore_clock: snapshot.position.stamp,
            };
            if snapshots_kept >= SNAPSHOTS_KEPT_MIN && self.is_older_than(created, self.server.keep)
            {
                return Some(snapshot);
            }
        }
        None
    }

    /// Both clocks must agree that the event is old, because either clock may have been wrong.
    fn is_older_than(&self, event: EventTime, age: Duration) -> bool {
        // The server's last upload is the latest reading of the object store's clock.
        let object_store_now = self.server_history.written;

        event.object_store_clock < minus(object_store_now, age)
            && event.kvstore_clock < minus(self.server.now, age)
    }
}

/// The time of an event according to each of the two clocks.
#[derive(Clone, Copy)]
struct EventTime {
    object_store_clock: Timestamp,
    kvstore_clock: Timestamp,
}
