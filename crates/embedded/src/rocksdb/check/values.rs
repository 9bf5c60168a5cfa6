//! Checks out-of-line values. Each value must belong to an entry with the same revision and length,
//! and no entry's value may be missing.
//!
//! The check looks up the entry of each value that it finds. Only if that leaves some entries
//! unmatched does it also look up the value of each entry, so an intact store is read just once.

use kvstore_types::Key;

use super::{
    database::{CheckedDatabase, OwningEntry},
    entries::EntryCounts,
    report::CheckReport,
};
use crate::{
    rocksdb::column_families::{ENTRIES, VALUES},
    tables::{
        entry_record::{EntryRecord, ValuePlacement},
        layout::{parse_value_key, value_key},
    },
};

pub(super) fn check_values(
    database: &CheckedDatabase<'_>,
    report: &mut CheckReport<'_>,
    counts: &EntryCounts,
) {
    let mut matched = 0;
    database.walk(report, VALUES, &mut |report, key, value| {
        if check_value(database, report, key, value) {
            matched += 1;
        }
    });

    // Values and entries correspond one to one, so equal counts mean that no value is missing.
    if matched < counts.out_of_line {
        database.walk_again(report, ENTRIES, &mut |report, key, stored| {
            check_value_exists(database, report, key, stored)
        });
    }
}

/// Checks one value, and returns whether it belongs to an entry.
fn check_value(
    database: &CheckedDatabase<'_>,
    report: &mut CheckReport<'_>,
    stored_key: &[u8],
    value: &[u8],
) -> bool {
    let (key, revision) = match parse_value_key(stored_key) {
        Ok(parsed) => parsed,
        Err(error) => {
            let message = format!("its key is not that of a value: {error}");
            report.finding(VALUES, Some(stored_key), message);
            return false;
        }
    };
    let key_bytes = Some(key.as_bytes());

    let header = match database.owning_entry(&key) {
        OwningEntry::Found(header) => header,
        OwningEntry::Unreadable => return false,
        OwningEntry::Missing => {
            let message = format!("a value of revision {revision} belongs to no entry");
            report.finding(VALUES, key_bytes, message);
            return false;
        }
    };

    let is_inline = ValuePlacement::of(header.value_len) == ValuePlacement::Inline;
    if header.revision != revision || is_inline {
        let message = format!(
            "a value of revision {revision} belongs to no entry: the key has revision {}",
            header.revision
        );
        report.finding(VALUES, key_bytes, message);
        return false;
    }

    if header.value_len != value.len() as u64 {
        let message =
            format!("the value has {} bytes, and its entry says {}", value.len(), header.value_len);
        report.finding(VALUES, key_bytes, message);
    }
    true
}

fn check_value_exists(
    database: &CheckedDatabase<'_>,
    report: &mut CheckReport<'_>,
    key: &[u8],
    stored: &[u8],
) {
    // An invalid key or record has already been reported.
    let Ok(name) = Key::from_stored(key) else { return };
    let Ok(EntryRecord { header, inline: None, .. }) = EntryRecord::decode(stored) else {
        return;
    };

    // An unreadable value has already been reported.
    if database.lacks(VALUES, value_key(&name, header.revision)) {
        let message = format!(
            "its value of {} bytes, revision {}, is missing",
            header.value_len, header.revision
        );
        report.finding(ENTRIES, Some(key), message);
    }
}
