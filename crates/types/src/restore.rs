//! Defines `RestoreBatch`, which imports entries with their original metadata into a store that has
//! received no other writes.
//!
//! Restore batches form a chain. Each batch names the revision that it expects the store to have,
//! and its outcome has the revision that the next batch must expect. Any other write advances the
//! store's revision and breaks the chain.
//!
//! A batch raises the store's revision and timestamp to the highest ones among its entries, so that
//! later writes get higher ones. For example, restoring entries with the revisions 40 and 7 moves
//! an empty store to revision 40. A second batch with the revision 12 leaves the store at 40.

use std::collections::HashMap;

use crate::{
    BatchError, FailedCondition, Header, Key, Revision, Timestamp, Value,
    batch::ITEM_WEIGHT_BYTES,
    limits::{BATCH_ITEMS_MAX, CLOCK_JUMP_SECONDS_MAX},
};

/// An entry to restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreItem {
    /// The key.
    pub key: Key,
    /// The original metadata.
    pub header: Header,
    /// The value.
    pub value: Value,
}

/// Entries that are restored atomically. A batch is never empty and contains each key at most once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreBatch {
    expected: Revision,
    items: Vec<RestoreItem>,
}

/// The reason why an entry's metadata is invalid. Restoring such an entry would break the store's
/// guarantees for later writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MetadataError {
    /// The version or revision is out of range.
    #[error("version and revision must be integers from 1 to {}", RESTORED_NUMBER_MAX)]
    Number,
    /// A timestamp is not after the Unix epoch.
    #[error("created_at and updated_at must be later than 1970-01-01")]
    Times,
    /// The entry expires at or before its last write.
    #[error("expires_at is not later than updated_at")]
    Expiry,
}

/// The largest version or revision that can be restored. JSON numbers represent integers up to this
/// value exactly, and it leaves ample room for later increments.
pub const RESTORED_NUMBER_MAX: u64 = 1 << 53;

impl RestoreItem {
    /// Validates an entry's metadata and sets `value_len` from the value.
    ///
    /// # Errors
    /// See [`MetadataError`].
    pub fn new(key: Key, header: Header, value: Value) -> Result<Self, MetadataError> {
        let numbers = 1..=RESTORED_NUMBER_MAX;
        if !numbers.contains(&header.version) || !numbers.contains(&header.revision.0) {
            return Err(MetadataError::Number);
        }
        // `created_at` can be later than `updated_at`, because a store clock is set back if it
        // turns out to have been wrong.
        if header.created_at.min(header.updated_at) <= Timestamp::ZERO {
            return Err(MetadataError::Times);
        }
        if header.expires_at.is_some_and(|at| at <= header.updated_at) {
            return Err(MetadataError::Expiry);
        }

        let header = Header { value_len: value.len() as u64, ..header };
        Ok(Self { key, header, value })
    }
}

impl RestoreBatch {
    /// Validates the items and creates a batch. The batch is applied only if the store's last
    /// applied revision is `expected`.
    ///
    /// # Errors
    /// See [`BatchError`].
    pub fn new(expected: Revision, items: Vec<RestoreItem>) -> Result<Self, BatchError> {
        if items.is_empty() {
            return Err(BatchError::Empty);
        }
        if items.len() > BATCH_ITEMS_MAX {
            return Err(BatchError::TooLong { items: items.len() });
        }

        let mut seen = HashMap::with_capacity(items.len());
        let mut duplicates = Vec::new();
        for (index, item) in items.iter().enumerate() {
            let previous_index = seen.insert(&item.key, index);
            if let Some(previous_index) = previous_index {
                duplicates.push((index, previous_index));
            }
        }

        if duplicates.is_empty() {
            Ok(Self { expected, items })
        } else {
            Err(BatchError::DuplicateKeys(duplicates))
        }
    }

    /// Returns the last applied revision that the store must have for the batch to be applied.
    #[must_use]
    pub const fn expected(&self) -> Revision {
        self.expected
    }

    /// Returns the entries in their original order.
    #[must_use]
    pub fn items(&self) -> &[RestoreItem] {
        &self.items
    }

    /// Estimates the size of the batch in bytes, as the size of its keys and values plus a fixed
    /// overhead per entry.
    #[must_use]
    pub fn weight(&self) -> usize {
        self.items
            .iter()
            .map(|item| item.key.as_bytes().len() + item.value.len() + ITEM_WEIGHT_BYTES)
            .sum()
    }
}

/// The outcome of a restore batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RestoreOutcome {
    /// All entries were restored.
    Restored {
        /// The store's new last applied revision, which the next batch must expect.
        applied: Revision,
    },
    /// The store is not at the expected revision because of another write, so nothing changed.
    RevisionMismatch {
        /// The store's last applied revision.
        applied: Revision,
    },
    /// These keys already have different entries, so nothing changed.
    Occupied(Vec<FailedCondition>),
    /// The entries at these indexes have timestamps too far ahead of this store's clock, so nothing
    /// changed.
    Ahead(Vec<usize>),
}

/// The result of evaluating a restore batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreEvaluation<'a> {
    /// The outcome to return to the caller.
    pub outcome: RestoreOutcome,
    /// The entries to store.
    pub entries: Vec<&'a RestoreItem>,
    /// The store's last revision after the entries have been stored.
    pub revision: Revision,
    /// The store's last timestamp after the entries have been stored.
    pub stamp: Timestamp,
}

/// Determines the outcome of a restore batch, as [`evaluate`](crate::evaluate()) does for a write
/// batch.
///
/// - `current` contains the stored header for each item's key, in item order, including the headers
///   of expired entries.
/// - `revision` and `stamp` are the store's last revision and timestamp.
/// - `proposed` is the time at which the batch was proposed. It must come from the system clock. If
///   it came from the store clock, successive batches with future timestamps could push the store
///   clock forward step by step.
///
/// If all entries are already stored, the batch is reported as restored regardless of the revision
/// that it expects. A caller that does not know the outcome can therefore retry safely. A missing
/// entry counts as stored if it has expired, because it may have been reclaimed.
#[must_use]
pub fn evaluate_restore<'a>(
    batch: &'a RestoreBatch,
    current: &[Option<Header>],
    revision: Revision,
    stamp: Timestamp,
    proposed: Timestamp,
) -> RestoreEvaluation<'a> {
    assert_eq!(batch.items().len(), current.len(), "there must be one header for each item");
    let unchanged = RestoreEvaluation {
        outcome: RestoreOutcome::Restored { applied: revision },
        entries: Vec::new(),
        revision,
        stamp,
    };

    if batch.expected != revision {
        if is_retry(batch, current, stamp.max(proposed)) {
            return unchanged;
        }
        let outcome = RestoreOutcome::RevisionMismatch { applied: revision };
        return RestoreEvaluation { outcome, ..unchanged };
    }

    let occupied = occupied_keys(batch, current);
    if !occupied.is_empty() {
        return RestoreEvaluation { outcome: RestoreOutcome::Occupied(occupied), ..unchanged };
    }

    // An entry from the far future would pull the store clock forward, because the batch raises the
    // store's timestamp to that of its newest entry.
    let latest_allowed = stamp.max(proposed.plus_seconds(CLOCK_JUMP_SECONDS_MAX));
    let ahead = written_after(batch, latest_allowed);
    if !ahead.is_empty() {
        return RestoreEvaluation { outcome: RestoreOutcome::Ahead(ahead), ..unchanged };
    }

    let missing = batch.items.iter().zip(current).filter(|(_, stored)| stored.is_none());
    let entries: Vec<_> = missing.map(|(item, _)| item).collect();
    let new_revision = entries.iter().map(|item| item.header.revision).fold(revision, Ord::max);
    let new_stamp = entries.iter().map(|item| item.header.updated_at).fold(stamp, Ord::max);
    RestoreEvaluation {
        outcome: RestoreOutcome::Restored { applied: new_revision },
        entries,
        revision: new_revision,
        stamp: new_stamp,
    }
}

/// Returns whether this store has already restored the batch.
fn is_retry(batch: &RestoreBatch, current: &[Option<Header>], now: Timestamp) -> bool {
    let all_restored = batch.items.iter().zip(current).all(|(item, stored)| match stored {
        // Compare the whole header. Imported revisions may come from any program, so an equal
        // revision does not prove that the entry is the same.
        Some(header) => *header == item.header,
        None => !item.header.is_live(now),
    });

    // At least one of the entries must be present in the store. An expired entry counts as restored
    // even if it is missing, so a batch of only such entries does not prove that it was ever
    // restored here.
    all_restored && current.iter().any(Option::is_some)
}

/// Returns the items whose keys already have different entries.
fn occupied_keys(batch: &RestoreBatch, current: &[Option<Header>]) -> Vec<FailedCondition> {
    let mut occupied = Vec::new();
    for (index, (item, stored)) in batch.items.iter().zip(current).enumerate() {
        if stored.is_some_and(|header| header != item.header) {
            occupied.push(FailedCondition { index, current: *stored });
        }
    }
    occupied
}

/// Returns the indexes of the items that were last written after `time`.
fn written_after(batch: &RestoreBatch, time: Timestamp) -> Vec<usize> {
    let items = batch.items.iter().enumerate();
    items.filter(|(_, item)| item.header.updated_at > time).map(|(index, _)| index).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::from_micros(1_000_000_000_000);

    fn item(key: &str, revision: u64) -> RestoreItem {
        let header = Header {
            version: 1,
            revision: Revision(revision),
            created_at: Timestamp::from_micros(1),
            updated_at: Timestamp::from_micros(2),
            expires_at: None,
            value_len: 0,
        };
        RestoreItem::new(Key::new(key).expect("a key"), header, "v".into()).expect("an entry")
    }

    fn batch(expected: u64, items: Vec<RestoreItem>) -> RestoreBatch {
        RestoreBatch::new(Revision(expected), items).expect("a batch")
    }

    fn evaluate_at<'a>(
        batch: &'a RestoreBatch,
        current: &[Option<Header>],
        revision: u64,
    ) -> RestoreEvaluation<'a> {
        evaluate_restore(batch, current, Revision(revision), Timestamp::from_micros(5), NOW)
    }

    #[test]
    fn restore_into_empty_store_continues_from_highest_revision() {
        let batch = batch(0, vec![item("a", 9), item("b", 7)]);
        let evaluation = evaluate_at(&batch, &[None, None], 0);
        assert_eq!(evaluation.outcome, RestoreOutcome::Restored { applied: Revision(9) });
        assert_eq!(
            (evaluation.entries.len(), evaluation.revision, evaluation.stamp),
            (2, Revision(9), Timestamp::from_micros(5))
        );
    }

    #[test]
    fn retry_is_a_no_op_and_concurrent_write_aborts_restore() {
        let one = item("a", 9);
        let batch = batch(0, vec![one.clone(), item("b", 7)]);
        let all = [Some(one.header), Some(item("b", 7).header)];
        assert_eq!(
            evaluate_at(&batch, &all, 9).outcome,
            RestoreOutcome::Restored { applied: Revision(9) }
        );
        assert!(evaluate_at(&batch, &all, 9).entries.is_empty());
        assert_eq!(
            evaluate_at(&batch, &[Some(one.header), None], 9).outcome,
            RestoreOutcome::RevisionMismatch { applied: Revision(9) }
        );
        let none_stored = evaluate_at(&batch, &[None, None], 9).outcome;
        assert_eq!(none_stored, RestoreOutcome::RevisionMismatch { applied: Revision(9) });
        let same_revision = Header { version: 2, ..one.header };
        assert_eq!(
            evaluate_at(&batch, &[Some(same_revision), all[1]], 9).outcome,
            RestoreOutcome::RevisionMismatch { applied: Revision(9) }
        );
        let other = Header { revision: Revision(1), ..one.header };
        match evaluate_at(&batch, &[None, Some(other)], 0).outcome {
            RestoreOutcome::Occupied(failed) => {
                assert_eq!(failed, [FailedCondition { index: 1, current: Some(other) }])
            }
            outcome => panic!("{outcome:?}"),
        }
    }

    /// If a batch of expired entries were mistaken for a retry, a store that contains unrelated
    /// data would report success and return its current revision. The next batch would expect that
    /// revision and would be restored into the wrong store.
    #[test]
    fn batch_of_only_expired_entries_is_not_treated_as_retry() {
        let mut expired = item("a", 9);
        expired.header.expires_at = Some(Timestamp::from_micros(3));
        let batch = batch(0, vec![expired]);
        assert_eq!(
            evaluate_at(&batch, &[None], 5_000).outcome,
            RestoreOutcome::RevisionMismatch { applied: Revision(5_000) }
        );
    }

    /// The limit is relative to the system clock. Otherwise each batch could advance the store
    /// clock by another hour.
    #[test]
    fn future_entries_cannot_advance_store_clock_repeatedly() {
        let ahead = NOW.plus_seconds(CLOCK_JUMP_SECONDS_MAX);
        let mut further = item("b", 10);
        further.header.updated_at = ahead.plus_seconds(CLOCK_JUMP_SECONDS_MAX);
        let batch = batch(9, vec![further]);
        let evaluation = evaluate_restore(&batch, &[None], Revision(9), ahead, NOW);
        assert_eq!(evaluation.outcome, RestoreOutcome::Ahead(vec![0]));
    }

    #[test]
    fn invalid_metadata_is_rejected() {
        let good = item("a", 1);
        let with = |header: Header| RestoreItem::new(good.key.clone(), header, good.value.clone());
        let header = good.header;
        assert!(with(Header { expires_at: Some(Timestamp::from_micros(3)), ..header }).is_ok());
        assert!(with(Header { created_at: Timestamp::from_micros(3), ..header }).is_ok());
        for invalid in [
            Header { version: 0, ..header },
            Header { revision: Revision(0), ..header },
            Header { revision: Revision(RESTORED_NUMBER_MAX + 1), ..header },
            Header { updated_at: Timestamp::ZERO, ..header },
            Header { created_at: Timestamp::ZERO, ..header },
            Header { expires_at: Some(header.updated_at), ..header },
        ] {
            assert!(with(invalid).is_err(), "{invalid:?} was accepted");
        }
        let mut ahead = item("a", 1);
        ahead.header.updated_at = NOW.plus_seconds(CLOCK_JUMP_SECONDS_MAX + 1);
        assert_eq!(
            evaluate_at(&batch(0, vec![ahead]), &[None], 0).outcome,
            RestoreOutcome::Ahead(vec![0])
        );
        assert!(
            matches!(RestoreBatch::new(Revision(0), vec![item("a", 1), item("a", 2)]), Err(BatchError::DuplicateKeys(at)) if at == [(1, 0)])
        );
    }
}
