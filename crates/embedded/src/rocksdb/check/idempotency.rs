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

use super::{
    database::{CheckedDatabase, StoredRow},
    position_limit::PositionLimit,
    report::CheckReport,
};
use crate::{
    rocksdb::column_families::IDEMPOTENCY,
    tables::layout::{
        IDEMPOTENCY_RECORD_PREFIX, QUEUE_PREFIX, idempotency_record_key, parse_queue_key, queue_key,
    },
};

pub(super) fn check_idempotency_records(
    database: &CheckedDatabase<'_>,
    report: &mut CheckReport<'_>,
    limit: &PositionLimit,
) {
    database.walk(report, IDEMPOTENCY, &mut |report, key, value| match key.split_first() {
        Some((&IDEMPOTENCY_RECORD_PREFIX, name)) => {
            check_idempotency_record(database, report, limit, key, name, value)
        }
        Some((&QUEUE_PREFIX, unprefixed_key)) => {
            check_queue_entry(database, report, key, unprefixed_key, value)
        }
        _ => report.finding(IDEMPOTENCY, Some(key), "this version knows no such record"),
    });
}

fn check_idempotency_record(
    database: &CheckedDatabase<'_>,
    report: &mut CheckReport<'_>,
    limit: &PositionLimit,
    key: &[u8],
    name: &[u8],
    stored: &[u8],
) {
    let name = std::str::from_utf8(name).ok().filter(|name| IdempotencyKey::new(name).is_ok());
    let Some(name) = name else {
        return report.finding(IDEMPOTENCY, Some(key), "its key is not an idempotency key");
    };
    let record = match IdempotencyRecord::decode(stored) {
        Ok(record) => record,
        Err(error) => return report.finding(IDEMPOTENCY, Some(key), error.to_string()),
    };

    limit.check_revision(report, IDEMPOTENCY, key, record.revision);
    if record.stamp > limit.stamp() {
        let stamp = record.stamp.as_micros();
        let last = limit.stamp().as_micros();
        let message = format!("it has stamp {stamp}, and the store's last is {last}");
        report.finding(IDEMPOTENCY, Some(key), message);
    }

    if database.lacks(IDEMPOTENCY, queue_key(record.stamp, name)) {
        let message = "it is not queued for its end, so it would be kept for ever";
        report.finding(IDEMPOTENCY, Some(key), message);
    }
}

fn check_queue_entry(
    database: &CheckedDatabase<'_>,
    report: &mut CheckReport<'_>,
    key: &[u8],
    unprefixed_key: &[u8],
    value: &[u8],
) {
    let Some((stamp, name)) = parse_queue_key(unprefixed_key) else {
        return report.finding(IDEMPOTENCY, Some(key), "its key is not that of the queue");
    };

    if value.len() != size_of::<u32>() && !database.awaits_migration(value) {
        let message = format!("the record holds {} bytes and should hold 4", value.len());
        report.finding(IDEMPOTENCY, Some(key), message);
    }

    // A record that cannot be read or decoded has already been reported.
    let Some(row) = database.get(IDEMPOTENCY, idempotency_record_key(name)) else { return };
    let StoredRow::Present(stored) = row else {
        return report.finding(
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
        report.finding(IDEMPOTENCY, Some(key), message);
    }
}
