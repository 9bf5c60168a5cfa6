//! Checks the list of column families and the rows of the `meta` table. One of those rows is the
//! *position*, which is the revision and timestamp that the store has reached.

use kvstore_storage::Position;
use kvstore_types::Timestamp;

use super::state::IntegrityCheck;
use crate::{
    expiry::clock_record::{CLOCK_METADATA_KEY, ClockRecord},
    rocksdb::{
        column_families::{COLUMN_FAMILIES, ENTRIES, META, property_sum},
        storage::RocksStorage,
    },
    tables::{
        layout::{META_PREFIX, POSITION_KEY},
        stored_meta::{stored_meta, stored_tip},
    },
};

impl IntegrityCheck<'_> {
    /// Reports unknown column families. A missing one would have prevented the database from
    /// opening.
    pub(super) fn check_column_families(&mut self, found: &[String]) {
        for name in found.iter().filter(|name| !COLUMN_FAMILIES.contains(&name.as_str())) {
            self.finding(name, None, "this version knows no such column family");
        }
        self.progress.items_expected = property_sum(self.db, "rocksdb.estimate-num-keys");
    }

    /// Checks the stored position, which then becomes the limit for all revisions and timestamps.
    pub(super) fn check_position(&mut self, storage: &RocksStorage) {
        let position = match stored_tip(storage) {
            Ok(tip) => tip.position,
            Err(error) => return self.finding(META, Some(POSITION_KEY), error.to_string()),
        };

        let is_position_stored = position != Position::default();
        if is_position_stored {
            // Entries from before the store clock moved back are later than the position.
            let stamp = position.stamp.max(latest_stamp(storage));
            self.limit = Position { stamp, ..position };
        } else if self.has_entries() {
            let message = "the position is missing, so revisions can't be checked against it";
            self.finding(META, Some(POSITION_KEY), message);
        }
    }

    fn has_entries(&self) -> bool {
        let Some(mut entries) = self.iterator(ENTRIES) else { return false };
        entries.seek_to_first();
        entries.valid()
    }

    pub(super) fn check_meta(&mut self) {
        self.walk(META, &mut |check, key, _| {
            if key != POSITION_KEY && !key.starts_with(META_PREFIX.as_bytes()) {
                check.finding(META, Some(key), "this version knows no such record");
            }
        });
    }
}

/// Returns the latest timestamp that was assigned before the store clock moved back, if it ever
/// did.
fn latest_stamp(storage: &RocksStorage) -> Timestamp {
    let stored = stored_meta(storage, CLOCK_METADATA_KEY).ok().flatten();
    let clock = stored.and_then(|bytes| ClockRecord::decode(&bytes).ok());
    clock.unwrap_or_default().latest
}
