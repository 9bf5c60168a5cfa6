//! Converts a write set into the rows that bring the storage engine to the state after the set's
//! last record. This involves no reads or conditions.

use super::write_set::WriteSet;
use crate::{
    entry_cache::key_state::CachedEntry,
    log::commit_record::{IdempotencyChange, PreviousEntry, idempotency_bytes},
    tables::layout::{
        EntryRecord, POSITION_KEY, Table, ValuePlacement, encode_expiry, expiry_key,
        idempotency_record_key, meta_key, queue_key, value_key,
    },
};

impl WriteSet {
    /// Calls `row` with each table, key and value to write. A value of `None` is a delete. If a key
    /// appears twice, the later row wins.
    pub fn for_each_row(&self, mut row: impl FnMut(Table, &[u8], Option<&[u8]>)) {
        let mut encoded = Vec::new();
        let mut expiries = Vec::new();
        // Write in key order, so that the engine can start each search at the previous key.
        for (first, last) in self.by_key() {
            let key = &last.key;
            if let Some(PreviousEntry { revision, expires_at, is_out_of_line }) = first.before {
                if is_out_of_line {
                    row(Table::Values, &value_key(key, revision), None);
                }
                if let Some(at) = expires_at {
                    expiries.push((at, revision, key, None));
                }
            }
            let Some(CachedEntry { header, value }) = &last.state.entry else {
                row(Table::Entries, key.as_bytes(), None);
                continue;
            };
            EntryRecord::encode(header, value, &mut encoded);
            row(Table::Entries, key.as_bytes(), Some(&encoded));
            let placement = ValuePlacement::of(header.value_len);
            if placement == ValuePlacement::OutOfLine {
                row(Table::Values, &value_key(key, header.revision), Some(&value.bytes));
            }
            if let Some(at) = header.expires_at {
                expiries.push((at, header.revision, key, Some(encode_expiry(placement))));
            }
        }
        // The expiry index has a different order. The sort is stable, so its keys stay sorted.
        expiries.sort_by_key(|(at, revision, ..)| (*at, *revision));
        for (at, revision, key, value) in &expiries {
            row(Table::Expiry, &expiry_key(key, *revision, *at), value.as_ref().map(AsRef::as_ref));
        }
        for change in &self.idempotency_changes {
            match change {
                IdempotencyChange::Inserted { key, record, replaced } => {
                    let (key, bytes) = (key.as_str(), record.encode());
                    if let Some(replaced) = replaced {
                        row(Table::Idempotency, &queue_key(*replaced, key), None);
                    }
                    row(
                        Table::Idempotency,
                        &queue_key(record.stamp, key),
                        Some(&idempotency_bytes(key, bytes.len()).to_le_bytes()),
                    );
                    row(Table::Idempotency, &idempotency_record_key(key), Some(&bytes));
                }
                IdempotencyChange::Evicted { key, stamp } => {
                    row(Table::Idempotency, &queue_key(*stamp, key.as_str()), None);
                    row(Table::Idempotency, &idempotency_record_key(key.as_str()), None);
                }
            }
        }

        for (name, value) in &self.meta {
            row(Table::Meta, &meta_key(name), Some(value));
        }
        if let Some(tip) = &self.tip {
            row(Table::Meta, POSITION_KEY, Some(&tip.encode()));
        }
    }
}
