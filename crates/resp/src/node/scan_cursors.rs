//! The last key of each `SCAN` in progress. Clients expect a cursor to be a number, which cannot
//! hold a key, so the node must store it.
//!
//! A client may continue a scan on another connection, repeat a page or abandon the scan. Cursors
//! that are probably no longer needed are kept apart, so that they cannot evict the others.

use std::collections::VecDeque;

use kvstore_types::Key;

use crate::{
    limits::{CONNECTION_CURSORS_MAX, OPEN_CURSORS_BYTES_MAX, OPEN_CURSORS_MAX, SPARE_CURSORS_MAX},
    node::lru_cache::LruCache,
};

/// Cursors stay below this value so that JavaScript and Lua do not lose precision.
const CURSOR_LIMIT: u64 = 100_000_000_000_000;

pub(crate) struct ScanCursors {
    /// The newest unused cursors of each connection.
    open: LruCache<u64, Key>,
    /// All other cursors.
    spare: LruCache<u64, Key>,
    by_connection: LruCache<u64, VecDeque<u64>>,
}

impl Default for ScanCursors {
    fn default() -> Self {
        Self {
            open: LruCache::new(OPEN_CURSORS_MAX, OPEN_CURSORS_BYTES_MAX),
            spare: LruCache::new(SPARE_CURSORS_MAX, usize::MAX),
            by_connection: LruCache::new(SPARE_CURSORS_MAX, usize::MAX),
        }
    }
}

impl ScanCursors {
    /// Returns a new cursor that continues after `key`.
    pub(crate) fn issue(&mut self, connection: u64, key: Key) -> u64 {
        let (cursor, bytes) = (rand::random_range(1..CURSOR_LIMIT), key.as_bytes().len());
        let mut issued = self.by_connection.remove(&connection).unwrap_or_default();
        issued.retain(|cursor| self.open.get(cursor).is_some());
        if issued.len() >= CONNECTION_CURSORS_MAX
            && let Some(oldest) = issued.pop_front()
        {
            self.resolve(oldest);
        }
        issued.push_back(cursor);
        self.by_connection.insert(connection, issued, 0);
        self.open.insert(cursor, key, bytes);
        cursor
    }

    /// Returns the key of a cursor, and marks the cursor as used.
    pub(crate) fn resolve(&mut self, cursor: u64) -> Option<Key> {
        if let Some(key) = self.open.remove(&cursor) {
            self.spare.insert(cursor, key, 0);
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
        let waiting = cursors.issue(1, key.clone());
        for _ in 0..=OPEN_CURSORS_MAX {
            let used = cursors.issue(1, key.clone());
            assert!(cursors.resolve(used).and(cursors.resolve(used)).is_some());
            cursors.issue(2, key.clone());
        }
        assert_eq!(cursors.resolve(waiting), Some(key));
    }
}
