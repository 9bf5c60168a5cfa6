//! Checks that each entry has a valid key and record, and is in a state that the store could have
//! written.

use kvstore_types::{Header, Key};

use super::{database::CheckedDatabase, position_limit::PositionLimit, report::CheckReport};
use crate::{
    rocksdb::column_families::ENTRIES,
    tables::entry_record::{EntryRecord, ValuePlacement},
};

/// How many entries need a row in another column family.
#[derive(Default)]
pub(super) struct EntryCounts {
    /// The number of entries with an out-of-line value.
    pub(super) out_of_line: u64,
    /// The number of entries with a TTL.
    pub(super) expiring: u64,
}

pub(super) fn check_entries(
    database: &CheckedDatabase<'_>,
    report: &mut CheckReport<'_>,
    limit: &PositionLimit,
) -> EntryCounts {
    let mut counts = EntryCounts::default();
    database.walk(report, ENTRIES, &mut |report, key, stored| {
        check_entry(report, limit, &mut counts, key, stored)
    });
    counts
}

fn check_entry(
    report: &mut CheckReport<'_>,
    limit: &PositionLimit,
    counts: &mut EntryCounts,
    key: &[u8],
    stored: &[u8],
) {
    if let Err(error) = Key::from_stored(key) {
        report.finding(ENTRIES, Some(key), error.to_string());
    }

    let EntryRecord { header, inline, .. } = match EntryRecord::decode(stored) {
        Ok(record) => record,
        Err(error) => return report.finding(ENTRIES, Some(key), error.to_string()),
    };

    limit.check_revision(report, ENTRIES, key, header.revision);
    let placement =
        if inline.is_some() { ValuePlacement::Inline } else { ValuePlacement::OutOfLine };
    if placement != ValuePlacement::of(header.value_len) {
        let message = format!(
            "its value of {} bytes does not lie where one of that length does",
            header.value_len
        );
        report.finding(ENTRIES, Some(key), message);
    }

    if header.version == 0 {
        report.finding(ENTRIES, Some(key), "it has version 0; versions begin at 1");
    }
    check_timestamps(report, limit, key, &header);

    if placement == ValuePlacement::OutOfLine {
        counts.out_of_line += 1;
    }
    if header.expires_at.is_some() {
        counts.expiring += 1;
    }
}

fn check_timestamps(
    report: &mut CheckReport<'_>,
    limit: &PositionLimit,
    key: &[u8],
    header: &Header,
) {
    // `created_at` can be later than `updated_at`, because the store clock can move back.
    let is_from_future = header.updated_at > limit.stamp();
    let was_written_expired = header.expires_at.is_some_and(|at| at <= header.updated_at);
    if !is_from_future && !was_written_expired {
        return;
    }

    let created = header.created_at.as_micros();
    let updated = header.updated_at.as_micros();
    let last = limit.stamp().as_micros();
    let expires = match header.expires_at {
        Some(at) => format!(", expires at {}", at.as_micros()),
        None => String::new(),
    };

    let message = format!(
        "its times can't be: created at {created}, updated at {updated}{expires}, and the \
         store's last stamp is {last}"
    );
    report.finding(ENTRIES, Some(key), message);
}
