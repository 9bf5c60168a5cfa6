//! Checks that each entry has a valid key and record, and is in a state that the store could have
//! written.

use kvstore_types::{Header, Key};

use super::state::IntegrityCheck;
use crate::{
    rocksdb::column_families::ENTRIES,
    tables::entry_record::{EntryRecord, ValuePlacement},
};

impl IntegrityCheck<'_> {
    pub(super) fn check_entries(&mut self) {
        self.walk(ENTRIES, &mut |check, key, stored| check.check_entry(key, stored));
    }

    fn check_entry(&mut self, key: &[u8], stored: &[u8]) {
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
        self.check_timestamps(key, &header);

        if placement == ValuePlacement::OutOfLine {
            self.out_of_line += 1;
        }
        if header.expires_at.is_some() {
            self.expiring += 1;
        }
    }

    fn check_timestamps(&mut self, key: &[u8], header: &Header) {
        // `created_at` can be later than `updated_at`, because the store clock can move back.
        let is_from_future = header.updated_at > self.limit.stamp;
        let was_written_expired = header.expires_at.is_some_and(|at| at <= header.updated_at);
        if !is_from_future && !was_written_expired {
            return;
        }

        let created = header.created_at.as_micros();
        let updated = header.updated_at.as_micros();
        let last = self.limit.stamp.as_micros();
        let expires = match header.expires_at {
            Some(at) => format!(", expires at {}", at.as_micros()),
            None => String::new(),
        };

        let message = format!(
            "its times can't be: created at {created}, updated at {updated}{expires}, and the \
             store's last stamp is {last}"
        );
        self.finding(ENTRIES, Some(key), message);
    }
}
