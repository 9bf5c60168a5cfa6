//! Checks that each entry has a valid key and record, and is in a state that the store could have
//! written.

use kvstore_types::Key;

use super::IntegrityCheck;
use crate::{
    rocksdb::column_families::ENTRIES,
    tables::layout::{EntryRecord, ValuePlacement},
};

impl IntegrityCheck<'_> {
    pub(super) fn entries(&mut self) {
        self.walk(ENTRIES, &mut |check, key, stored| check.entry(key, stored));
    }

    fn entry(&mut self, key: &[u8], stored: &[u8]) {
        if let Err(error) = Key::from_stored(key) {
            self.finding(ENTRIES, Some(key), error.to_string());
        }

        let EntryRecord { header, inline, .. } = match EntryRecord::decode(stored) {
            Ok(record) => record,
            Err(error) => return self.finding(ENTRIES, Some(key), error.to_string()),
        };

        self.check_revision(ENTRIES, key, header.revision);
        let placement =
            if inline.is_some() { ValuePlacement::Inline } else { ValuePlacement::OutOfLine };
        if placement != ValuePlacement::of(header.value_len) {
            let message = format!(
                "its value of {} bytes does not lie where one of that length does",
                header.value_len
            );
            self.finding(ENTRIES, Some(key), message);
        }

        if header.version == 0 {
            self.finding(ENTRIES, Some(key), "it has version 0; versions begin at 1");
        }
        // `created_at` can be later than `updated_at`, because the store clock can move back.
        if header.updated_at > self.limit.stamp
            || header.expires_at.is_some_and(|at| at <= header.updated_at)
        {
            let (created, updated, last) = (
                header.created_at.as_micros(),
                header.updated_at.as_micros(),
                self.limit.stamp.as_micros(),
            );
            let expires = header
                .expires_at
                .map_or(String::new(), |at| format!(", expires at {}", at.as_micros()));
            let message = format!(
                "its times can't be: created at {created}, updated at {updated}{expires}, and the \
                 store's last stamp is {last}"
            );
            self.finding(ENTRIES, Some(key), message);
        }
        self.out_of_line += u64::from(placement == ValuePlacement::OutOfLine);
        self.expiring += u64::from(header.expires_at.is_some());
    }
}
