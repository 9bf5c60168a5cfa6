//! Checks the expiry index. Each index record must match a current entry, and each entry with a TTL
//! must be indexed.

use kvstore_types::{Header, Key, Revision, Timestamp};

use super::{
    database::{CheckedDatabase, OwningEntry},
    entries::EntryCounts,
    report::CheckReport,
};
use crate::{
    rocksdb::column_families::{ENTRIES, EXPIRY},
    tables::{
        entry_record::{EntryRecord, ValuePlacement},
        layout::{ExpiredEntry, decode_expiry, expiry_key, parse_expiry_key},
    },
};

pub(super) fn check_expiry_index(
    database: &CheckedDatabase<'_>,
    report: &mut CheckReport<'_>,
    counts: &EntryCounts,
) {
    let mut matched = 0;
    database.walk(report, EXPIRY, &mut |report, key, value| {
        if check_index_record(database, report, key, value) {
            matched += 1;
        }
    });

    // Each entry with a TTL has one index record, so equal counts mean that no record is
    // missing.
    if matched < counts.expiring {
        database.walk_again(report, ENTRIES, &mut |report, key, stored| {
            check_is_indexed(database, report, key, stored)
        });
    }
}

/// Checks one index record, and returns whether it matches a current entry.
fn check_index_record(
    database: &CheckedDatabase<'_>,
    report: &mut CheckReport<'_>,
    stored_key: &[u8],
    value: &[u8],
) -> bool {
    let ExpiredEntry { expires_at, revision, key } = match parse_expiry_key(stored_key) {
        Ok(parsed) => parsed,
        Err(error) => {
            let message = format!("its key is not that of an expiry: {error}");
            report.finding(EXPIRY, Some(stored_key), message);
            return false;
        }
    };

    let placement = decode_expiry(value);
    if !database.awaits_migration(value)
        && let Err(error) = &placement
    {
        report.finding(EXPIRY, Some(key.as_bytes()), error.to_string());
    }

    let Some(header) = indexed_entry(database, report, &key, revision, expires_at) else {
        return false;
    };
    if placement.is_ok_and(|placement| placement != ValuePlacement::of(header.value_len)) {
        let message = "the index says wrongly where the entry's value lies";
        report.finding(EXPIRY, Some(key.as_bytes()), message);
    }
    true
}

/// Returns the header of the entry that an index record names. Reports a finding if the entry
/// is missing or has another revision or expiry time.
fn indexed_entry(
    database: &CheckedDatabase<'_>,
    report: &mut CheckReport<'_>,
    key: &Key,
    revision: Revision,
    at: Timestamp,
) -> Option<Header> {
    let header = match database.owning_entry(key) {
        OwningEntry::Found(header) => header,
        OwningEntry::Unreadable => return None,
        OwningEntry::Missing => {
            let message =
                format!("the index names an entry of revision {revision} that is not there");
            report.finding(EXPIRY, Some(key.as_bytes()), message);
            return None;
        }
    };
    if header.revision == revision && header.expires_at == Some(at) {
        return Some(header);
    }

    let entry_expiry = match header.expires_at {
        Some(at) => format!("expires at {}", at.as_micros()),
        None => "does not expire".to_owned(),
    };
    let message = format!(
        "the index has revision {revision}, expiring at {}; the entry has revision {} \
         and {entry_expiry}",
        at.as_micros(),
        header.revision,
    );
    report.finding(EXPIRY, Some(key.as_bytes()), message);
    None
}

fn check_is_indexed(
    database: &CheckedDatabase<'_>,
    report: &mut CheckReport<'_>,
    key: &[u8],
    stored: &[u8],
) {
    // An invalid key or record has already been reported.
    let Ok(name) = Key::from_stored(key) else { return };
    let Ok(EntryRecord { header, .. }) = EntryRecord::decode(stored) else { return };

    let Some(at) = header.expires_at else { return };

    let index_key = expiry_key(&name, header.revision, at);
    if database.lacks(EXPIRY, index_key) {
        let message =
            format!("it expires at {}, and the index by expiry does not name it", at.as_micros());
        report.finding(ENTRIES, Some(key), message);
    }
}
