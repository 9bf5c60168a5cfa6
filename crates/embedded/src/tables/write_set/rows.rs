//! Converts a write set into the rows that bring the storage engine to the state after the set's
//! last record. This involves no reads or conditions.

use kvstore_types::{Key, Revision, Timestamp};

use super::WriteSet;
use crate::{
    entry_cache::key_state::CachedEntry,
    log::commit_record::{IdempotencyChange, PreviousEntry, idempotency_bytes},
    tables::{
        entry_record::{EntryRecord, ValuePlacement},
        layout::{
            POSITION_KEY, Table, encode_expiry, expiry_key, idempotency_record_key, meta_key,
            queue_key, value_key,
        },
    },
};

impl WriteSet {
    /// Calls `row` with each table, key and value to write. A value of `None` is a delete. If a key
    /// appears twice, the later row wins.
    pub fn for_each_row(&self, mut row: impl FnMut(Table, &[u8], Option<&[u8]>)) {
        let expiries = self.entry_rows(&mut row);
        expiry_rows(expiries, &mut row);

        for change in &self.idempotency_changes {
            idempotency_rows(change, &mut row);
        }

        for (name, value) in &self.meta {
            row(Table::Meta, &meta_key(name), Some(value));
        }
        if let Some(tip) = &self.tip {
            row(Table::Meta, POSITION_KEY, Some(&tip.encode()));
        }
    }

    /// Emits the rows of the entries and of their out-of-line values. Returns the changes that the
    /// expiry index needs, in key order.
    fn entry_rows(
        &self,
        row: &mut impl FnMut(Table, &[u8], Option<&[u8]>),
    ) -> Vec<ExpiryChange<'_>> {
        let mut encoded = Vec::new();
        let mut expiries = Vec::new();

        // Write in key order, so that the engine can start each search at the previous key.
        for (first_change, last_change) in self.by_key() {
            let key = &last_change.key;

            // Delete the value and the expiry row of the entry that the storage engine has now. The
            // states between the first and the last change were never stored.
            if let Some(PreviousEntry { revision, expires_at, is_out_of_line }) =
                first_change.before
            {
                if is_out_of_line {
                    row(Table::Values, &value_key(key, revision), None);
                }
                if let Some(expires_at) = expires_at {
                    expiries.push(ExpiryChange { expires_at, revision, key, value: None });
                }
            }

            let Some(CachedEntry { header, value }) = &last_change.state.entry else {
                // A key that has come and gone within the set was never stored.
                if first_change.before.is_some() {
                    row(Table::Entries, key.as_bytes(), None);
                }
                continue;
            };
            EntryRecord::encode(header, value, &mut encoded);
            row(Table::Entries, key.as_bytes(), Some(&encoded));

            let revision = header.revision;
            let placement = ValuePlacement::of(header.value_len);
            if placement == ValuePlacement::OutOfLine {
                row(Table::Values, &value_key(key, revision), Some(&value.bytes));
            }
            if let Some(expires_at) = header.expires_at {
                let value = Some(encode_expiry(placement));
                expiries.push(ExpiryChange { expires_at, revision, key, value });
            }
        }
        expiries
    }
}

/// A change to one row of the expiry index.
struct ExpiryChange<'a> {
    expires_at: Timestamp,
    revision: Revision,
    key: &'a Key,
    /// The encoded placement of the entry's value, or `None` to delete the row.
    value: Option<[u8; 1]>,
}

fn expiry_rows(
    mut changes: Vec<ExpiryChange<'_>>,
    row: &mut impl FnMut(Table, &[u8], Option<&[u8]>),
) {
    // The expiry index is ordered by time, revision and key. The changes are already in key order,
    // which the stable sort preserves.
    changes.sort_by_key(|change| (change.expires_at, change.revision));

    for ExpiryChange { expires_at, revision, key, value } in &changes {
        let index_key = expiry_key(key, *revision, *expires_at);
        row(Table::Expiry, &index_key, value.as_ref().map(AsRef::as_ref));
    }
}

/// Emits the rows of an idempotency record and of its entry in the eviction queue.
fn idempotency_rows(change: &IdempotencyChange, row: &mut impl FnMut(Table, &[u8], Option<&[u8]>)) {
    match change {
        IdempotencyChange::Inserted { key, record, replaced } => {
            let key = key.as_str();
            let encoded = record.encode();
            let size = idempotency_bytes(key, encoded.len()).to_le_bytes();

            if let Some(replaced) = replaced {
                row(Table::Idempotency, &queue_key(*replaced, key), None);
            }
            row(Table::Idempotency, &queue_key(record.stamp, key), Some(&size));
            row(Table::Idempotency, &idempotency_record_key(key), Some(&encoded));
        }
        IdempotencyChange::Evicted { key, stamp } => {
            row(Table::Idempotency, &queue_key(*stamp, key.as_str()), None);
            row(Table::Idempotency, &idempotency_record_key(key.as_str()), None);
        }
    }
}
