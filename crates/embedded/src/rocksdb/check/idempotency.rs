//! Checks idempotency records and their eviction queue. Each record must be queued, and each queue
//! entry must have a record.
//!
//! Both kinds of rows share one column family, and the first byte of the key tells them apart:
//!
//! ```text
//! row           key                               value
//! record        'k', idempotency key              the encoded record
//! queue entry   'q', timestamp, idempotency key   the size of both rows, as a u32
//! ```
//!
//! Below, `key` is the whole key of a row, and `name` is the idempotency key within it.

use kvstore_types::{IdempotencyKey, IdempotencyRecord};

use super::state::{IntegrityCheck, read_options};
use crate::{
    rocksdb::column_families::IDEMPOTENCY,
    tables::layout::{
        IDEMPOTENCY_RECORD_PREFIX, QUEUE_PREFIX, idempotency_record_key, parse_queue_key, queue_key,
    },
};

impl IntegrityCheck<'_> {
    pub(super) fn check_idempotency_records(&mut self) {
        self.walk(IDEMPOTENCY, &mut |check, key, value| match key.split_first() {
            Some((&IDEMPOTENCY_RECORD_PREFIX, name)) => {
                check.check_idempotency_record(key, name, value)
            }
            Some((&QUEUE_PREFIX, unprefixed_key)) => {
                check.check_queue_entry(key, unprefixed_key, value)
            }
            _ => check.finding(IDEMPOTENCY, Some(key), "this version knows no such record"),
        });
    }

    fn check_idempotency_record(&mut self, key: &[u8], name: &[u8], stored: &[u8]) {
        let name = std::str::from_utf8(name).ok().filter(|name| IdempotencyKey::new(name).is_ok());
        let Some(name) = name else {
            return self.finding(IDEMPOTENCY, Some(key), "its key is not an idempotency key");
        };
        let record = match IdempotencyRecord::decode(stored) {
            Ok(record) => record,
            Err(error) => return self.finding(IDEMPOTENCY, Some(key), error.to_string()),
        };

        self.check_revision(IDEMPOTENCY, key, record.revision);
        // `self.limit` is the store's last position, which no stored timestamp may exceed.
        if record.stamp > self.limit.stamp {
            let stamp = record.stamp.as_micros();
            let last = self.limit.stamp.as_micros();
            let message = format!("it has stamp {stamp}, and the store's last is {last}");
            self.finding(IDEMPOTENCY, Some(key), message);
        }

        let Some(family) = self.column_family(IDEMPOTENCY) else { return };
        let queued =
            self.db.get_pinned_cf_opt(family, queue_key(record.stamp, name), &read_options());
        if let Ok(None) = queued {
            let message = "it is not queued for its end, so it would be kept for ever";
            self.finding(IDEMPOTENCY, Some(key), message);
        }
    }

    fn check_queue_entry(&mut self, key: &[u8], unprefixed_key: &[u8], value: &[u8]) {
        let Some((stamp, name)) = parse_queue_key(unprefixed_key) else {
            return self.finding(IDEMPOTENCY, Some(key), "its key is not that of the queue");
        };

        // In data format 1, a queue entry may lack the size.
        let is_format_1_entry = self.is_format_1 && value.is_empty();
        if value.len() != size_of::<u32>() && !is_format_1_entry {
            let message = format!("the record holds {} bytes and should hold 4", value.len());
            self.finding(IDEMPOTENCY, Some(key), message);
        }

        // A record that cannot be read or decoded has already been reported.
        let Some(family) = self.column_family(IDEMPOTENCY) else { return };
        let Ok(stored) =
            self.db.get_pinned_cf_opt(family, idempotency_record_key(name), &read_options())
        else {
            return;
        };
        let Some(stored) = stored else {
            return self.finding(
                IDEMPOTENCY,
                Some(key),
                "the queue names a record that is not there",
            );
        };
        let Ok(record) = IdempotencyRecord::decode(&stored) else { return };

        // The record may be newer than its queue entry, because a key can be reused after its
        // record has expired. Only an older record is wrong.
        if record.stamp < stamp {
            let message = "the queue names a record that is not there; the key has an earlier one";
            self.finding(IDEMPOTENCY, Some(key), message);
        }
    }
}
