//! Compares all items of a batch with the stored entries, for the policy that applies on a nearly
//! full disk.
//!
//! A change of a paged [collection](kvstore_structures::Collection) writes both its head and some of its parts.

use kvstore_storage::{Store, StoreError};
use kvstore_structures::part_keys::{LIBRARIES_KEY, is_part, is_staged_head};
use kvstore_types::{Consistency, Timestamp, WriteBatch};

use super::key_change::{Comparison, KeyChange};

pub(super) enum BatchComparison {
    Changes(BatchChanges),
    /// The batch is certain to fail one of its conditions.
    Outdated,
}

#[derive(Default)]
pub(super) struct BatchChanges {
    /// The keys whose contents change. Keys that only get a new expiry are not included.
    pub(super) keys: Vec<KeyChange>,
    /// The size of the values that are written again only because their expiry changes.
    pub(super) rewritten_bytes: u64,
}

impl BatchChanges {
    pub(super) async fn read(
        store: &dyn Store,
        batch: &WriteBatch,
        now: Timestamp,
    ) -> Result<BatchComparison, StoreError> {
        let mut changes = Self::default();
        let mut consistency = Consistency::Linearizable;
        for item in batch.items() {
            // The head of a collection accounts for its parts. A staged collection, which a client
            // is still building, has a hidden head that looks like a part. The function libraries
            // have no head.
            let key = item.key.as_str();
            if is_part(key) && !is_staged_head(key) && item.key != *LIBRARIES_KEY {
                continue;
            }

            match KeyChange::read(store, item, consistency, now).await? {
                Comparison::Changed(change) => changes.keys.push(change),
                Comparison::Rewritten(bytes) => changes.rewritten_bytes += bytes,
                Comparison::Unchanged => {}
                Comparison::Outdated => return Ok(BatchComparison::Outdated),
            }

            // The first read has brought the local data up to date.
            consistency = Consistency::Stale;
        }

        Ok(BatchComparison::Changes(changes))
    }

    /// Returns the change in the logical size of the data.
    pub(super) fn growth(&self) -> i64 {
        self.keys.iter().map(KeyChange::growth).sum()
    }
}
