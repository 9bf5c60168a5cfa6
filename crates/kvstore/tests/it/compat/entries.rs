//! Compares entries in the format of `kvstore export --with-metadata`. Each field is compared as
//! raw JSON text, and long values are represented by their checksums.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use crate::support::running::{expect_exit, kvstore, run};

/// Values longer than this are replaced by their checksum.
const VALUE_BYTES_MAX: usize = 300;

type RawExportedEntry = BTreeMap<String, Box<RawValue>>;

/// Exports all entries from a server.
pub(super) fn exported(url: &str) -> Vec<RawExportedEntry> {
    let mut entries = parse_entries(&expect_exit(
        &run(kvstore(&["export", "-", "--with-metadata", "--url", url]), b""),
        0,
    ));
    for value in entries.iter_mut().filter_map(|entry| entry.get_mut("value")) {
        let text = value.get();
        if text.len() > VALUE_BYTES_MAX {
            let checksum =
                format!("\"{} bytes, BLAKE3 {}\"", text.len(), blake3::hash(text.as_bytes()));
            *value = RawValue::from_string(checksum).expect("a string");
        }
    }
    entries
}

pub(super) fn parse_entries(lines: &str) -> Vec<RawExportedEntry> {
    lines.lines().map(|line| serde_json::from_str(line).expect("an entry")).collect()
}

pub(super) fn to_lines(entries: &[RawExportedEntry]) -> String {
    entries.iter().map(|entry| serde_json::to_string(entry).expect("JSON") + "\n").collect()
}

/// Returns the time of the most recent write.
pub(super) fn last_write(entries: &[RawExportedEntry]) -> jiff::Timestamp {
    let times = entries.iter().filter_map(|entry| entry.get("updated_at"));
    times.map(|time| time.get().trim_matches('"').parse().expect("a time")).max().expect("an entry")
}

/// Asserts that exactly the recorded entries exist and that their fields are unchanged. Entries may
/// have additional fields.
#[track_caller]
pub(super) fn assert_entries_unchanged(
    set: &str,
    expected_entries: &[RawExportedEntry],
    actual_entries: &[RawExportedEntry],
) {
    let key = |entry: &RawExportedEntry| entry.get("key").expect("a key").get().to_owned();
    assert_eq!(
        actual_entries.iter().map(key).collect::<Vec<_>>(),
        expected_entries.iter().map(key).collect::<Vec<_>>(),
        "the keys of {set}"
    );
    for (expected, actual) in expected_entries.iter().zip(actual_entries) {
        for (name, expected) in expected {
            assert_eq!(
                actual.get(name).map(|actual| actual.get()),
                Some(expected.get()),
                "{name} of {} in {set}",
                key(actual)
            );
        }
    }
}
