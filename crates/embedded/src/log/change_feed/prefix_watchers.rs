//! The watchers that wait for changes under one key prefix.
//!
//! `waiters.rs` describes the steps of such a wait.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Instant,
};

use kvstore_types::FeedCursor;
use tokio::sync::oneshot;

use super::matching_records::MatchingRecords;

/// The maximum number of matching records reported to a watcher at once.
pub(super) const MATCHES_MAX: usize = 64;

/// Notifies a watcher that a matching change exists.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WatcherWakeup {
    /// Nothing matched up to this cursor.
    pub(crate) after: FeedCursor,
    /// The time at which the watcher may start reading.
    pub(crate) read_at: Instant,
}

#[derive(Default)]
pub(super) struct PrefixWatchers {
    /// The wakeup channels of the watchers that have not been woken, by ID.
    asleep: BTreeMap<u64, oneshot::Sender<WatcherWakeup>>,
    /// The watchers that were woken but have not read yet, by ID. Each value is the number of the
    /// record that precedes the watcher's first match. Watchers with lower IDs were woken earlier.
    woken: BTreeMap<u64, u64>,
    /// The cursor before each matching record, starting at the earliest record that a woken watcher
    /// still needs.
    cursors: VecDeque<FeedCursor>,
}

impl PrefixWatchers {
    pub(super) fn add(&mut self, id: u64, wakeup: oneshot::Sender<WatcherWakeup>) {
        self.asleep.insert(id, wakeup);
    }

    /// Notes that the record after `cursor` matches. Several keys of one record count once.
    pub(super) fn add_match(&mut self, cursor: FeedCursor) {
        if self.cursors.back().is_none_or(|last| last.record < cursor.record) {
            self.cursors.push_back(cursor);
        }
    }

    /// Wakes the watchers that are asleep. They continue after the cursor `after`, each at the time
    /// that `next_read_time` returns.
    pub(super) fn wake(&mut self, after: FeedCursor, mut next_read_time: impl FnMut() -> Instant) {
        while let Some((id, wakeup)) = self.asleep.pop_first() {
            let read_at = next_read_time();
            self.woken.insert(id, after.record);
            // Sending fails only if the watcher is no longer waiting.
            let _ = wakeup.send(WatcherWakeup { after, read_at });
        }
    }

    /// Sends `wakeup` to the watchers that are asleep, and forgets all watchers and matches.
    pub(super) fn interrupt(self, wakeup: WatcherWakeup) {
        for sender in self.asleep.into_values() {
            // Sending fails only if the watcher is no longer waiting.
            let _ = sender.send(wakeup);
        }
    }

    /// Returns the matching records up to `end`, or `None` unless the watcher has been woken.
    pub(super) fn matches(&self, id: u64, end: FeedCursor) -> Option<MatchingRecords> {
        let after = self.woken.get(&id)?;
        let first = self.cursors.partition_point(|cursor| cursor.record < *after);

        let mut unread = self.cursors.range(first..).copied();
        let cursors = unread.by_ref().take(MATCHES_MAX).collect();
        // If there are too many matches, the report ends before the first one that is left out.
        let first_omitted = unread.next();
        Some(MatchingRecords { cursors, end: first_omitted.unwrap_or(end) })
    }

    pub(super) fn is_woken(&self, id: u64) -> bool {
        self.woken.contains_key(&id)
    }

    pub(super) fn remove(&mut self, id: u64) {
        self.asleep.remove(&id);
        self.woken.remove(&id);
        self.drop_obsolete_matches();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.woken.is_empty() && self.asleep.is_empty()
    }

    /// Drops the matches that no woken watcher needs any longer.
    fn drop_obsolete_matches(&mut self) {
        let Some((_, &earliest_needed)) = self.woken.first_key_value() else {
            self.cursors.clear();
            return;
        };

        let obsolete = self.cursors.partition_point(|cursor| cursor.record < earliest_needed);
        self.cursors.drain(..obsolete);
    }
}
