//! The last key of each `SCAN` in progress. Clients expect a cursor to be a number, which cannot
//! hold a key, so the node must store it.
//!
//! A client may continue a scan on another connection, repeat a page or abandon the scan. Cursors
//! that are probably no longer needed are kept apart, so that they cannot evict the others.
//!
//! Programs save cursors and expect them to work after a restart, a failover or an import. `SCAN`
//! may return duplicates, so an unknown cursor restarts the scan. A scan that alternates between
//! nodes would then never end, so all cursors that follow a restart are *marked*: they come from a
//! reserved range of numbers and encode their time of issue. The first matching row applies:
//!
//! | Cursor | Result |
//! |---|---|
//! | Known | The scan continues. |
//! | Not marked | The scan restarts. |
//! | Older than this process | The scan restarts. |
//! | Already rejected once | The scan restarts, so that no saved cursor fails forever. |
//! | Any other | The client gets an error. |
//!
//! The error is thus reserved for a scan that has restarted before and has then lost a cursor that
//! was issued while this process was running. Typically, another node has issued that cursor.

use std::{collections::VecDeque, time::Duration};

use kvstore_types::{Key, Timestamp};

use crate::{
    limits::{CONNECTION_CURSORS_MAX, OPEN_CURSORS_BYTES_MAX, OPEN_CURSORS_MAX, SPARE_CURSORS_MAX},
    node::{
        cursor_numbers::{age_of_marked, cursor_range, is_marked},
        lru_cache::LruCache,
    },
};

/// The size that is passed to `LruCache::insert` for the caches that limit only their number of
/// entries. Only `open` also limits its bytes.
const UNCOUNTED_BYTES: usize = 0;

/// The point at which a scan continues.
#[derive(Default)]
pub(crate) struct ScanPosition {
    pub(crate) after: Option<Key>,
    /// Whether the scan has restarted at any point, so that its next cursor must be marked.
    pub(crate) has_restarted: bool,
}

pub(crate) struct ScanCursors {
    /// The newest unused cursors of each connection.
    open: LruCache<u64, Key>,
    /// The used cursors, which a client may repeat, and those beyond a connection's share of
    /// `open`.
    spare: LruCache<u64, Key>,
    /// The cursors that each connection has in `open`, oldest first.
    by_connection: LruCache<u64, VecDeque<u64>>,
    /// The unknown cursors that have caused an error.
    rejected: LruCache<u64, ()>,
}

impl Default for ScanCursors {
    fn default() -> Self {
        Self {
            open: LruCache::new(OPEN_CURSORS_MAX, OPEN_CURSORS_BYTES_MAX),
            spare: LruCache::new(SPARE_CURSORS_MAX, usize::MAX),
            rejected: LruCache::new(SPARE_CURSORS_MAX, usize::MAX),
            by_connection: LruCache::new(SPARE_CURSORS_MAX, usize::MAX),
        }
    }
}

impl ScanCursors {
    /// Returns the position of a cursor, or `None` if the client must get an error.
    pub(crate) fn position(
        &mut self,
        cursor: u64,
        now: Timestamp,
        uptime: Duration,
    ) -> Option<ScanPosition> {
        if cursor == 0 {
            return Some(ScanPosition::default());
        }

        let is_marked = is_marked(cursor);
        if let Some(key) = self.resolve(cursor) {
            return Some(ScanPosition { after: Some(key), has_restarted: is_marked });
        }

        let needs_error =
            is_marked && !self.was_rejected(cursor) && age_of_marked(cursor, now) < uptime;
        if needs_error {
            self.rejected.insert(cursor, (), UNCOUNTED_BYTES);
            return None;
        }
        Some(ScanPosition { after: None, has_restarted: true })
    }

    /// Returns whether an unknown cursor has already caused an error.
    fn was_rejected(&mut self, cursor: u64) -> bool {
        self.rejected.get(&cursor).is_some()
    }

    /// Returns a new cursor that continues after `key`. It is marked if `marked_at` is set.
    pub(crate) fn issue(&mut self, connection: u64, key: Key, marked_at: Option<Timestamp>) -> u64 {
        let cursor = self.unused_cursor(marked_at);

        let mut issued = self.by_connection.remove(&connection).unwrap_or_default();
        issued.retain(|cursor| self.open.get(cursor).is_some());
        if issued.len() >= CONNECTION_CURSORS_MAX
            && let Some(oldest) = issued.pop_front()
        {
            // Treat the oldest cursor as used, which moves it to the spare ones.
            self.resolve(oldest);
        }
        issued.push_back(cursor);
        self.by_connection.insert(connection, issued, UNCOUNTED_BYTES);

        let bytes = key.as_bytes().len();
        self.open.insert(cursor, key, bytes);
        cursor
    }

    fn unused_cursor(&mut self, marked_at: Option<Timestamp>) -> u64 {
        let range = cursor_range(marked_at);
        loop {
            let cursor = rand::random_range(range.clone());
            if self.open.get(&cursor).or(self.spare.get(&cursor)).is_none() {
                return cursor;
            }
        }
    }

    /// Returns the key of a cursor, and moves the cursor from `open` to `spare`.
    fn resolve(&mut self, cursor: u64) -> Option<Key> {
        if let Some(key) = self.open.remove(&cursor) {
            self.spare.insert(cursor, key, UNCOUNTED_BYTES);
        }
        self.spare.get(&cursor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finished_and_abandoned_scans_do_not_evict_a_waiting_cursor() {
        let (mut cursors, key) = (ScanCursors::default(), Key::new("k").unwrap());
        let waiting = cursors.issue(1, key.clone(), None);
        for _ in 0..=OPEN_CURSORS_MAX {
            let used = cursors.issue(1, key.clone(), None);
            assert!(cursors.resolve(used).and(cursors.resolve(used)).is_some());
            cursors.issue(2, key.clone(), None);
        }
        assert_eq!(cursors.resolve(waiting), Some(key));
    }
}
