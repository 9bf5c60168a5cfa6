//! Checks the store's saved position, which then limits the revisions and timestamps of all rows.

use kvstore_storage::Position;
use kvstore_types::{Revision, Timestamp};

use super::{database::CheckedDatabase, report::CheckReport};
use crate::{
    expiry::clock_record::{CLOCK_METADATA_KEY, ClockRecord},
    rocksdb::{column_families::META, storage::RocksStorage},
    tables::{
        layout::POSITION_KEY,
        stored_meta::{stored_meta, stored_tip},
    },
};

/// The position that no stored revision or timestamp may exceed.
pub(super) struct PositionLimit(Position);

impl PositionLimit {
    /// Nothing exceeds this limit, which applies if the stored position is unusable.
    const NONE: Self =
        Self(Position { revision: Revision(u64::MAX), stamp: Timestamp::from_micros(i64::MAX) });

    /// Reads the limit, and reports a stored position that is unreadable or missing.
    pub(super) fn read(
        database: &CheckedDatabase<'_>,
        report: &mut CheckReport<'_>,
        storage: &RocksStorage,
    ) -> Self {
        let position = match stored_tip(storage) {
            Ok(tip) => tip.position,
            Err(error) => {
                report.finding(META, Some(POSITION_KEY), error.to_string());
                return Self::NONE;
            }
        };

        let is_position_stored = position != Position::default();
        if is_position_stored {
            // Entries from before the store clock moved back are later than the position.
            let stamp = position.stamp.max(latest_stamp(storage));
            return Self(Position { stamp, ..position });
        }

        if database.has_entries() {
            let message = "the position is missing, so revisions can't be checked against it";
            report.finding(META, Some(POSITION_KEY), message);
        }
        Self::NONE
    }

    pub(super) const fn stamp(&self) -> Timestamp {
        self.0.stamp
    }

    pub(super) fn check_revision(
        &self,
        report: &mut CheckReport<'_>,
        location: &str,
        key: &[u8],
        revision: Revision,
    ) {
        let last = self.0.revision;
        if revision > last || revision == Revision(0) {
            let message =
                format!("it has revision {revision}; the store has given those from 1 to {last}");
            report.finding(location, Some(key), message);
        }
    }
}

/// Returns the latest timestamp that was assigned before the store clock moved back, if it ever
/// did.
fn latest_stamp(storage: &RocksStorage) -> Timestamp {
    let stored = stored_meta(storage, CLOCK_METADATA_KEY).ok().flatten();
    let clock = stored.and_then(|bytes| ClockRecord::decode(&bytes).ok());
    clock.unwrap_or_default().latest
}
